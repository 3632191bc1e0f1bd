package io.millrace.flink.source;

import io.millrace.connectors.MillraceException;
import java.lang.reflect.Field;
import java.util.Optional;
import org.apache.flink.api.common.eventtime.NoWatermarksGenerator;
import org.apache.flink.api.common.eventtime.WatermarkGenerator;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.streaming.api.operators.SourceOperator;
import org.apache.flink.util.clock.ManualClock;

/**
 * Moves the strategy that a job has passed to {@code fromSource} from Flink's operator to the reader.
 *
 * <p>Flink would run it on the splits that a subtask has at the moment. That misses the segments that wait for a
 * predecessor, and a successor may go to a subtask whose watermark is already past its events. Only the minimum over
 * the whole stream is right. Flink's API shows a source neither the strategy nor its watermarks, so this takes
 * reflection. The operator creates its reader before it first runs the strategy.
 */
final class OperatorStrategy {
  private OperatorStrategy() {}

  /**
   * Returns the strategy that the reader must run, or null for none.
   *
   * @param ofBuilder applies if {@code fromSource} has got no watermarks. May be null.
   */
  static <T> WatermarkStrategy<T> takeOver(SourceReaderContext context, WatermarkStrategy<T> ofBuilder) {
    try {
      return OperatorStrategy.<T>take(context).orElse(ofBuilder);
    } catch (ReflectiveOperationException error) {
      if (ofBuilder != null) return ofBuilder;
      throw new MillraceException("The Millrace source cannot find the strategy of fromSource in this version of "
          + "Flink, so events could be late after a scale. Pass noWatermarks() to fromSource, and call "
          + "setWatermarkStrategy on the source's builder, with your strategy or with noWatermarks()", error);
    }
  }

  @SuppressWarnings("unchecked") // fromSource takes a strategy for the source's own type.
  private static <T> Optional<WatermarkStrategy<T>> take(SourceReaderContext context)
      throws ReflectiveOperationException {
    Object operator = fieldOf(context.getClass(), SourceOperator.class).get(context);
    Field field = fieldOf(SourceOperator.class, WatermarkStrategy.class);
    WatermarkStrategy<T> strategy = (WatermarkStrategy<T>) field.get(operator);
    GeneratorContext probe = new GeneratorContext(context.metricGroup(), new ManualClock());
    WatermarkGenerator<T> generator = strategy.createWatermarkGenerator(probe);
    if (generator instanceof NoWatermarksGenerator) return Optional.empty();
    field.set(operator, WatermarkStrategy.noWatermarks());
    return Optional.of(strategy);
  }

  private static Field fieldOf(Class<?> owner, Class<?> type) throws NoSuchFieldException {
    for (Field field : owner.getDeclaredFields()) {
      if (field.getType() == type && field.trySetAccessible()) return field;
    }
    throw new NoSuchFieldException(owner.getName() + " has no accessible " + type.getSimpleName());
  }
}
