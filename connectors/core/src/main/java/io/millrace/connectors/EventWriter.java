package io.millrace.connectors;

/** Writes events outside transactions. Events with the same routing key keep their order. For one thread. */
public final class EventWriter implements AutoCloseable {
  /**
   * Sends an event, and blocks only while too many are in flight. Do not change the array afterwards.
   *
   * @param routingKey null for any segment
   * @throws MillraceException if an earlier event failed
   */
  public void write(String routingKey, byte[] event) {
    throw new UnsupportedOperationException();
  }

  /** Waits until all events are durable. Throws {@link MillraceException} if one failed. */
  public void flush() {
    throw new UnsupportedOperationException();
  }

  /** Releases the connections. Call {@link #flush} first to learn whether the events are stored. */
  @Override
  public void close() {
    throw new UnsupportedOperationException();
  }
}
