package io.millrace.connectors;

import io.pravega.client.stream.EventStreamWriter;
import io.pravega.client.stream.impl.ByteBufferSerializer;
import io.pravega.client.stream.impl.ClientFactoryImpl;
import java.nio.ByteBuffer;

/** Writes events outside transactions. Events with the same routing key keep their order. For one thread. */
public final class EventWriter implements AutoCloseable {
  private final RemoteStream stream;
  private final EventStreamWriter<ByteBuffer> writer;
  private final Acks acks;

  EventWriter(RemoteStream stream) {
    this.stream = stream;
    acks = new Acks(stream);
    // The factory has no threads of its own yet, and closing it would close the shared connection.
    writer = new ClientFactoryImpl(stream.name.getScope(), stream.controller, stream.connection.pool)
        .createEventWriter(stream.name.getStreamName(), new ByteBufferSerializer(), Connection.WRITER_CONFIG);
  }

  /**
   * Sends an event, and blocks only while too many are in flight. Do not change the array afterwards.
   *
   * @param routingKey null for any segment
   * @throws MillraceException if an earlier event failed
   */
  public void write(String routingKey, byte[] event) {
    try {
      ByteBuffer bytes = ByteBuffer.wrap(event);
      acks.add(routingKey == null ? writer.writeEvent(bytes) : writer.writeEvent(routingKey, bytes));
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
