package io.millrace.flink;

import io.millrace.connectors.Options;
import java.util.HashMap;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.DeserializationSchema;

/** Builds a {@link MillraceSource}. The stream and a deserializer are required. */
public final class MillraceSourceBuilder<T> {
  private final Map<String, String> options = new HashMap<>();
  private MillraceDeserializationSchema<T> deserializer;
  private WatermarkStrategy<T> watermarks;

  MillraceSourceBuilder() {}

  /** {@code tcp://HOST:PORT} or {@code tls://HOST:PORT}. Default: {@code tcp://localhost:9090}. */
  public MillraceSourceBuilder<T> setUri(String uri) {
    return setOption(Options.URI, uri);
  }

  /** The stream, as {@code scope/name}. */
  public MillraceSourceBuilder<T> setStream(String stream) {
    return setOption(Options.STREAM, stream);
  }

  /** Where a job without state starts: {@code earliest} (default), {@code latest}, a stream cut or an ISO 8601 time. */
  public MillraceSourceBuilder<T> setStart(String start) {
    return setOption(Options.START, start);
  }

  /** Makes the source bounded. Takes the same values as {@link #setStart}, resolved when the job first starts. */
  public MillraceSourceBuilder<T> setEnd(String end) {
    return setOption(Options.END, end);
  }

  /** Reports the position of each completed checkpoint to the server, as this reader group. Default: none. */
  public MillraceSourceBuilder<T> setGroup(String group) {
    return setOption(Options.GROUP, group);
  }

  /** Sets one of the {@link Options}, such as {@code order}, {@code on-data-loss} or {@code username}. */
  public MillraceSourceBuilder<T> setOption(String key, String value) {
    options.put(key, value);
    return this;
  }

  public MillraceSourceBuilder<T> setOptions(Map<String, String> values) {
    options.putAll(values);
    return this;
  }

  public MillraceSourceBuilder<T> setDeserializer(MillraceDeserializationSchema<T> deserializer) {
    this.deserializer = deserializer;
    return this;
  }

  public MillraceSourceBuilder<T> setValueOnlyDeserializer(DeserializationSchema<T> schema) {
    return setDeserializer(MillraceDeserializationSchema.valueOnly(schema));
  }

  /**
   * Runs the strategy for each segment. Every subtask emits the minimum over all segments, including those that wait
   * for a predecessor. A strategy in {@code fromSource} runs in the same way, and replaces this one. So this is needed
   * only inside another source, such as a {@code HybridSource}. Default: no timestamps and no watermarks.
   */
  public MillraceSourceBuilder<T> setWatermarkStrategy(WatermarkStrategy<T> watermarks) {
    this.watermarks = watermarks;
    return this;
  }

  /** @throws IllegalArgumentException if the stream or the deserializer is missing, or if an option is invalid */
  public MillraceSource<T> build() {
    Options checked = Options.of(options);
    String source = "The source of stream " + checked.stream();
    if (deserializer == null)
      throw new IllegalArgumentException(source + " has no deserializer. Call setValueOnlyDeserializer()");
    if (watermarks != null && watermarks.getAlignmentParameters().isEnabled())
      throw new IllegalArgumentException(source + " does not support watermark alignment. Remove it from the strategy");
    return new MillraceSource<>(checked, deserializer, watermarks);
  }
}
