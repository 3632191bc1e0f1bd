package io.millrace.flink.source;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.flink.Flink;
import io.millrace.flink.MillraceSource;
import io.millrace.flink.MillraceSourceBuilder;
import io.millrace.kit.Await;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.util.List;
import java.util.stream.Stream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.Source;
import org.apache.flink.streaming.api.datastream.DataStreamSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.ExceptionUtils;
import org.junit.jupiter.api.function.Executable;

/** Steps that the source's tests share. */
final class Sources {
  static final int KEYS = 40;

  private Sources() {}

  /** Takes further options as keys and values in turn. */
  static MillraceSourceBuilder<String> builder(TestStream stream, String... options) {
    return MillraceSource.<String>builder()
        .setOptions(stream.options(options))
        .setValueOnlyDeserializer(new SimpleStringSchema());
  }

  static DataStreamSource<String> read(StreamExecutionEnvironment env, TestStream stream, String... options) {
    return read(env, builder(stream, options).build());
  }

  static DataStreamSource<String> read(StreamExecutionEnvironment env, Source<String, ?, ?> source) {
    return env.fromSource(source, WatermarkStrategy.noWatermarks(), "events", Types.STRING);
  }

  /** Scales to each number of segments in turn, and writes numbered events after each step. */
  static TestStream grow(TestStream stream, int eventsPerStep, int... segments) {
    for (int count : segments) {
      if (stream.segments() != count) stream.scale(count);
      Await.until("the stream has " + count + " segments", () -> stream.segments() == count);
      stream.writeNumbered(KEYS, eventsPerStep);
    }
    return stream;
  }

  static TestStream history(int eventsPerStep, int... segments) {
    return grow(TestServer.shared().createStream(segments[0]), eventsPerStep, segments);
  }

  static void cancelAll(Flink flink) throws Exception {
    for (var job : flink.cluster().listJobs().get()) {
      if (job.getJobState().isGloballyTerminalState()) continue;
      flink.cluster().cancelJob(job.getJobId());
      flink.cluster().requestJobResult(job.getJobId()).get();
    }
  }

  /** Asserts that the action fails, and that one message in the chain of causes has all these parts. */
  static void assertFails(Executable action, String... parts) {
    Throwable error = assertThrows(Exception.class, action);
    assertTrue(
        ExceptionUtils.findThrowable(error, cause -> Stream.of(parts).allMatch(cause.toString()::contains)).isPresent(),
        () -> "No message has " + List.of(parts) + ": " + ExceptionUtils.stringifyException(error));
  }
}
