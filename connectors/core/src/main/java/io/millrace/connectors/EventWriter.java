package io.millrace.connectors;

import io.millrace.serializer.Envelope;
import io.pravega.client.segment.impl.Segment;
import io.pravega.client.stream.impl.ByteBufferSerializer;
import io.pravega.client.stream.impl.ClientFactoryImpl;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;

/** Writes events outside transactions. Events with the same routing key keep their order. For one thread. */
public final class EventWriter implements AutoCloseable {
  interface Output {
    CompletableFuture<Void> write(byte[] key, ByteBuffer payload);

    void flush();

    void close();
  }

  private final RemoteStream stream;
  private final Output writer;
  private final Acks acks;

  /** Follows switches, which keep the kind of stream. {@code open} is a segment of {@code stream}. */
  EventWriter(RemoteStream named, RemoteStream stream, Segment open) {
    this.stream = stream;
    acks = new Acks(stream);
    writer = stream.policy.isTopic ? new TopicWriter(stream, open) : byRanges(named);
  }

  private static Output byRanges(RemoteStream stream) {
    // The factory has no threads of its own yet, and closing it would close the shared connection.
    var events = new ClientFactoryImpl(stream.name.getScope(), stream.controller, stream.connection.pool)
        .createEventWriter(stream.name.getStreamName(), new ByteBufferSerializer(), Connection.WRITER_CONFIG);
    return new Output() {
      @Override
      public CompletableFuture<Void> write(byte[] key, ByteBuffer payload) {
        return key == null ? events.writeEvent(payload) : events.writeEvent(Envelope.routingKeyOf(key), payload);
      }

      @Override
      public void flush() {
        events.flush();
      }

      @Override
      public void close() {
        events.close();
      }
    };
  }

  /** @param routingKey null for any segment */
  public void write(String routingKey, byte[] value) {
    write(RemoteStream.keyed(routingKey, value));
  }

  /**
   * Sends an event, and blocks only while too many are in flight. Do not change its arrays afterwards. A stream without
   * metadata only routes by the key.
   *
   * @throws MillraceException if an earlier event failed, or the stream cannot store the headers, time or tombstone
   */
  public void write(Envelope event) {
    try {
      acks.add(writer.write(event.key(), stream.payloadOf(event)));
    } catch (Exception error) { // The client also throws undeclared checked exceptions.
      throw stream.failure("write to", error);
    }
  }

  /** Waits until all events are durable. Throws {@link MillraceException} if one failed. */
  public void flush() {
    try {
      writer.flush();
    } catch (Exception error) {
      throw stream.failure("write to", error);
    }
    acks.awaitAll();
  }

  /** Releases the connections. Call {@link #flush} first to learn whether the events are stored. */
  @Override
  public void close() {
    try {
      writer.close();
    } catch (Exception error) {
      RemoteStream.LOG.warn("Closed a writer with unacknowledged events", stream.failure("write to", error));
    }
  }
}
