package io.millrace.flink;

import io.millrace.serializer.Envelope;
import java.io.IOException;
import java.io.Serializable;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.java.typeutils.ResultTypeQueryable;
import org.apache.flink.util.Collector;

/** Turns an event and its position into any number of records. */
public interface MillraceDeserializationSchema<T> extends Serializable, ResultTypeQueryable<T> {
  /** Called once in each subtask, before the first event. */
  default void open(DeserializationSchema.InitializationContext context) throws Exception {}

  /**
   * An exception fails the task.
   *
   * @param offset where the event begins in its segment, in bytes
   */
  void deserialize(byte[] event, long segment, long offset, Collector<T> out) throws IOException;

  /** The source calls this method. By default, it passes on the value, and skips a tombstone. */
  default void deserialize(Envelope event, long segment, long offset, Collector<T> out) throws IOException {
    if (event.value() != null) deserialize(event.value(), segment, offset, out);
  }

  /** A schema that also gets keys, headers, times and tombstones. */
  interface WithMetadata<T> extends MillraceDeserializationSchema<T> {
    @Override
    void deserialize(Envelope event, long segment, long offset, Collector<T> out) throws IOException;

    @Override
    default void deserialize(byte[] event, long segment, long offset, Collector<T> out) throws IOException {
      deserialize(Envelope.of(event), segment, offset, out);
    }
  }

  /** Adapts a schema that needs only the event's bytes. */
  static <T> MillraceDeserializationSchema<T> valueOnly(DeserializationSchema<T> schema) {
    return new MillraceDeserializationSchema<>() {
      private static final long serialVersionUID = 1;

      @Override
      public void open(DeserializationSchema.InitializationContext context) throws Exception {
        schema.open(context);
      }

      @Override
      public void deserialize(byte[] event, long segment, long offset, Collector<T> out) throws IOException {
        schema.deserialize(event, out);
      }

      @Override
      public TypeInformation<T> getProducedType() {
        return schema.getProducedType();
      }
    };
  }
}
