package io.millrace.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.millrace.serializer.Envelope;
import java.io.Serializable;
import java.util.List;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.api.java.functions.KeySelector;

/** Turns a record into an event with a key, headers and a time. */
public interface MillraceSerializationSchema<T> extends Serializable {
  /** Called once in each subtask, before the first record. */
  default void open(SerializationSchema.InitializationContext context) throws Exception {}

  /**
   * An exception fails the task. It must not reuse the arrays that it returns.
   *
   * @param timestamp the record's, or {@link Envelope#NO_TIMESTAMP} if it has none or the stream stores none
   */
  Envelope serialize(T record, long timestamp) throws Exception;

  /** @param key null to write without keys */
  static <T> MillraceSerializationSchema<T> of(SerializationSchema<T> value, KeySelector<T, String> key) {
    return new MillraceSerializationSchema<>() {
      private static final long serialVersionUID = 1;

      @Override
      public void open(SerializationSchema.InitializationContext context) throws Exception {
        value.open(context);
      }

      @Override
      public Envelope serialize(T record, long timestamp) throws Exception {
        String text = key == null ? null : key.getKey(record);
        return new Envelope(text == null ? null : text.getBytes(UTF_8), List.of(), timestamp, value.serialize(record));
      }
    };
  }
}
