package io.millrace.connectors;

import io.millrace.serializer.Envelope;
import io.pravega.client.segment.impl.Segment;
import io.pravega.client.segment.impl.SegmentOutputStream;
import io.pravega.client.segment.impl.SegmentOutputStreamFactoryImpl;
import io.pravega.client.segment.impl.SegmentSealedException;
import io.pravega.client.stream.impl.PendingEvent;
import io.pravega.client.stream.impl.TxnSegments;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** An open transaction. For one thread. Its client renews the lease until the transaction ends or the client closes. */
public final class Transaction implements AutoCloseable {
  private final RemoteStream stream;
  private final Transactions transactions;
  private final TxnSegments begun;
  /** The client's own transactions keep these open unless the same object commits. */
  private final Map<Segment, SegmentOutputStream> outputs = new HashMap<>();
  private final Acks acks;
  private final String defaultKey;
  /** Null unless the stream is a topic. */
  private final Partitioner partitioner;
  private boolean ended;

  Transaction(RemoteStream stream, Transactions transactions, TxnSegments begun) {
    this.stream = stream;
    this.transactions = transactions;
    this.begun = begun;
    acks = new Acks(stream);
    defaultKey = id().toString();
    partitioner = stream.policy.isTopic ? new Partitioner(stream, begun.getStreamSegments()) : null;
  }

  public UUID id() {
    return begun.getTxnId();
  }

  /** @param routingKey null for the one segment that takes all such events of this transaction */
  public void write(String routingKey, byte[] value) {
    write(RemoteStream.keyed(routingKey, value));
  }

  /** Sends an event of at most 8 MiB. See {@link EventWriter#write(Envelope)}. */
  public void write(Envelope event) {
    checkOpen();
    byte[] key = event.key();
    Segment segment = partitioner != null && key != null
        ? partitioner.homeOf(key)
        : begun.getStreamSegments().getSegmentForKey(key == null ? defaultKey : Envelope.routingKeyOf(key));
    CompletableFuture<Void> ack = new CompletableFuture<>();
    try {
      outputs.computeIfAbsent(segment, this::open).write(PendingEvent.withHeader(null, stream.payloadOf(event), ack));
    } catch (Exception error) { // The client also throws undeclared checked exceptions.
      throw failure(error);
    }
    acks.add(ack);
  }

  /**
   * Waits until all events are durable and releases the connections. From then on, a switch of an alias waits for the
   * {@link StreamClient#commit}. An earlier switch makes this throw, while the engine can still replay the events.
   */
  public PreparedTransaction prepare() {
    checkOpen();
    try {
      for (SegmentOutputStream output : outputs.values()) output.close();
    } catch (Exception error) {
      throw failure(error);
    }
    acks.awaitAll();
    outputs.clear();
    if (!transactions.prepare(id())) throw aborted(null);
    ended = true;
    return new PreparedTransaction(id(), System.currentTimeMillis());
  }

  /** Aborts the transaction unless it is prepared. Never throws: if the abort fails, the lease ends it. */
  @Override
  public void close() {
    if (ended) return;
    ended = true;
    // This drops the connection, whereas close() would wait for the events in flight.
    outputs.values().forEach(SegmentOutputStream::getUnackedEventsOnSeal);
    boolean interrupted = Thread.interrupted();
    try {
      transactions.abort(id()).get(5, TimeUnit.SECONDS);
    } catch (Exception error) {
      interrupted |= error instanceof InterruptedException;
      RemoteStream.LOG.warn("Could not abort transaction {} of stream {}: {}", id(), stream, error.toString());
    }
    if (interrupted) Thread.currentThread().interrupt();
  }

  private SegmentOutputStream open(Segment segment) {
    return new SegmentOutputStreamFactoryImpl(stream.controller, stream.connection.pool)
        .createOutputStreamForTransaction(segment, id(), Connection.WRITER_CONFIG, stream.writeToken);
  }

  private void checkOpen() {
    if (ended) throw new IllegalStateException("Transaction " + id() + " is already prepared or closed");
  }

  private MillraceException failure(Exception error) {
    return error instanceof SegmentSealedException ? aborted(error) : stream.failure("write to", error);
  }

  private MillraceException aborted(Exception cause) {
    return new MillraceException("Transaction " + id() + " of stream " + stream + " expired or was aborted while it "
        + "was being written. After a switch of an alias, a retry or restart writes its events to the new stream. "
        + "If it expired, raise 'transaction-lease'", cause);
  }
}
