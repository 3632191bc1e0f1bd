package io.millrace.connectors;

import java.util.UUID;

/** An open transaction. For one thread. Its client renews the lease until the transaction ends or the client closes. */
public final class Transaction implements AutoCloseable {
  public UUID id() {
    throw new UnsupportedOperationException();
  }

  /**
   * Sends an event of at most 8 MiB. Do not change the array afterwards.
   *
   * @param routingKey null for any segment
   */
  public void write(String routingKey, byte[] event) {
    throw new UnsupportedOperationException();
  }

  /** Waits until all events are durable and releases the connections. Pass the result to {@link StreamClient#commit}. */
  public PreparedTransaction prepare() {
    throw new UnsupportedOperationException();
  }

  /** Aborts the transaction unless it is prepared. Never throws: if the abort fails, the lease ends it. */
  @Override
  public void close() {
    throw new UnsupportedOperationException();
  }
}
