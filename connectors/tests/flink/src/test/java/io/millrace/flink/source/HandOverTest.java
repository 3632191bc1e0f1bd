package io.millrace.flink.source;

import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.flink.Flink;
import io.millrace.flink.MillraceSource;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestStream;
import java.lang.reflect.Proxy;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.flink.api.connector.source.Boundedness;
import org.apache.flink.api.connector.source.Source;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.SplitEnumerator;
import org.apache.flink.api.connector.source.SplitEnumeratorContext;
import org.apache.flink.core.io.SimpleVersionedSerializer;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Fails a task at each step between the end of a segment and the start of its successors. */
@Timeout(180)
class HandOverTest {
  private static final AtomicInteger FAILURES_LEFT = new AtomicInteger();
  private static Flink regional;
  private static Flink adaptive;
  private static TestStream stream;

  /** Where the task fails. The last step comes when the enumerator has already assigned the successors. */
  enum Step { BEFORE_CHECKPOINT, BEFORE_REPORT, BEFORE_ACKNOWLEDGEMENT }

  @BeforeAll
  static void start() throws Exception {
    // The default scheduler keeps the enumerator when a task fails. The adaptive one restores it from the checkpoint.
    regional = Flink.start(3);
    adaptive = Flink.start(3, Flink.config("jobmanager.scheduler", "adaptive"));
    stream = Sources.history(1000, 2, 4, 1, 3, 2);
    stream.seal();
  }

  @AfterAll
  static void stop() throws Exception {
    regional.close();
    adaptive.close();
  }

  @AfterEach
  void cancel() throws Exception {
    Sources.cancelAll(regional);
    Sources.cancelAll(adaptive);
  }

  @DisplayName("flink source: reads all successors once, although a task fails during the hand-over")
  @ParameterizedTest(name = "{0}, {1} restarts, order {2}")
  @CsvSource({
    "BEFORE_CHECKPOINT, every task, key", "BEFORE_REPORT, every task, key", "BEFORE_ACKNOWLEDGEMENT, every task, key",
    "BEFORE_CHECKPOINT, the job, key", "BEFORE_REPORT, the job, key", "BEFORE_ACKNOWLEDGEMENT, the job, key",
    "BEFORE_CHECKPOINT, one task, key", "BEFORE_REPORT, one task, key", "BEFORE_ACKNOWLEDGEMENT, one task, key",
    "BEFORE_ACKNOWLEDGEMENT, one task, none", "BEFORE_ACKNOWLEDGEMENT, the job, none"})
  void fails(Step step, String restarts, String order) throws Exception {
    FAILURES_LEFT.set(2);
    StreamExecutionEnvironment env = (restarts.equals("the job") ? adaptive : regional).env(3);
    // Events stay in the network buffers until a checkpoint, so a successor that started early would overtake them.
    env.setBufferTimeout(-1);
    DataStream<String> events = Sources.read(env, new Failing(Sources.builder(stream, "order", order).build(), step));
    Output output = Output.of(restarts.equals("one task") ? events : events.keyBy(Numbered::key));
    env.execute();

    assertTrue(FAILURES_LEFT.get() < 2, "no task failed");
    if (order.equals("key")) Numbered.assertExactlyOnceInOrder(stream.written(), output.records());
    else Numbered.assertExactlyOnce(stream.written(), output.records());
  }

  private record Failing(MillraceSource<String> source, Step step)
      implements Source<String, SegmentSplit, EnumeratorState> {
    @Override
    @SuppressWarnings("unchecked")
    public SourceReader<String, SegmentSplit> createReader(SourceReaderContext context) throws Exception {
      SourceReader<String, SegmentSplit> reader = source.createReader(context);
      AtomicLong holdsEnd = new AtomicLong(Long.MAX_VALUE);
      Class<?>[] types = {SourceReader.class};
      return (SourceReader<String, SegmentSplit>) Proxy.newProxyInstance(
          getClass().getClassLoader(), types, (proxy, method, args) -> {
            String name = method.getName();
            if (name.equals("notifyCheckpointComplete") && (long) args[0] >= holdsEnd.get()) failAt(Step.BEFORE_REPORT);
            if (name.equals("handleSourceEvents") && !((Messages.Reply) args[0]).acknowledged.isEmpty())
              failAt(Step.BEFORE_ACKNOWLEDGEMENT);
            Object result = method.invoke(reader, args);
            if (name.equals("snapshotState") && ((List<SegmentSplit>) result).stream().anyMatch(s -> s.finished)) {
              holdsEnd.accumulateAndGet((long) args[0], Math::min);
              failAt(Step.BEFORE_CHECKPOINT);
            }
            return result;
          });
    }

    private void failAt(Step reached) {
      if (reached == step && FAILURES_LEFT.getAndDecrement() > 0) throw new IllegalStateException("Planned: " + step);
    }

    @Override
    public Boundedness getBoundedness() {
      return source.getBoundedness();
    }

    @Override
    public SplitEnumerator<SegmentSplit, EnumeratorState> createEnumerator(SplitEnumeratorContext<SegmentSplit> c) {
      return source.createEnumerator(c);
    }

    @Override
    public SplitEnumerator<SegmentSplit, EnumeratorState> restoreEnumerator(
        SplitEnumeratorContext<SegmentSplit> context, EnumeratorState state) {
      return source.restoreEnumerator(context, state);
    }

    @Override
    public SimpleVersionedSerializer<SegmentSplit> getSplitSerializer() {
      return source.getSplitSerializer();
    }

    @Override
    public SimpleVersionedSerializer<EnumeratorState> getEnumeratorCheckpointSerializer() {
      return source.getEnumeratorCheckpointSerializer();
    }
  }
}
