package io.millrace.serializer;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.pravega.client.stream.Serializer;
import java.io.Serializable;
import java.nio.ByteBuffer;

/**
 * Lets Pravega's client read and write a stream with {@code metadata: true}. Events without an envelope stay readable.
 * Do not write a stream without metadata through it, because nothing there unpacks the envelopes.
 */
public final class EnvelopeSerializer implements Serializer<Envelope>, Serializable {
  private static final long serialVersionUID = 1;

  /**
   * Adapts the serializer of an application that needs only values. It writes as before. A tombstone reads as the text
   * {@code null}, as it does in a topic, because Pravega's readers take a null event for a timeout.
   */
  public static <T> Serializer<T> valuesOnly(Serializer<T> values) {
    return new ValuesOnly<>(values);
  }

  /** See {@link Envelope#pack}. Pass the key to {@code writeEvent} too, which routes the event. */
  @Override
  public ByteBuffer serialize(Envelope event) {
    return ByteBuffer.wrap(event.pack());
  }

  /** See {@link Envelope#unpack}. */
  @Override
  public Envelope deserialize(ByteBuffer payload) {
    return Envelope.unpack(payload);
  }

  private static final class ValuesOnly<T> implements Serializer<T>, Serializable {
    private static final long serialVersionUID = 1;

    private final Serializer<T> values;

    ValuesOnly(Serializer<T> values) {
      this.values = values;
    }

    @Override
    public ByteBuffer serialize(T value) {
      return values.serialize(value);
    }

    @Override
    public T deserialize(ByteBuffer payload) {
      byte[] value = Envelope.unpack(payload).value();
      return values.deserialize(ByteBuffer.wrap(value == null ? "null".getBytes(UTF_8) : value));
    }
  }
}
