package io.millrace.flink;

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
