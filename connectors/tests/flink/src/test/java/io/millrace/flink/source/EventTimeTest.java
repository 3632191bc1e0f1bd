package io.millrace.flink.source;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import io.millrace.flink.Flink;
import io.millrace.flink.MillraceSource;
import io.millrace.flink.examples.CountVisits;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.datastream.SingleOutputStreamOperator;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.windowing.assigners.TumblingEventTimeWindows;
import org.apache.flink.streaming.util.TestStreamEnvironment;
import org.apache.flink.util.OutputTag;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

@Timeout(180)
class EventTimeTest {
  private static final int WINDOW_MS = 200;
  private static final OutputTag<Long> LATE = new OutputTag<>("late", Types.LONG);
  private static final AtomicBoolean FAIL = new AtomicBoolean();
  /** The n-th event that was written has the time n. */
  private static final WatermarkStrategy<String> TIMES = WatermarkStrategy.<String>forMonotonousTimestamps()
      .withTimestampAssigner((event, none) -> time(event));
  private static Flink flink;

  @BeforeAll
  static void start() throws Exception {
    flink = Flink.start(6, Flink.config("pipeline.auto-watermark-interval", "20ms"));
  }

  @AfterAll
  static void stop() throws Exception {
    flink.close();
  }

  @AfterEach
  void cancel() throws Exception {
    Sources.cancelAll(flink);
  }

  @DisplayName("flink source: a history with 5 scales has no late event, and its last window closes")
  @ParameterizedTest(name = "{0} subtasks, order {1}, a task fails: {2}")
  @CsvSource({"2, key, false", "6, key, false", "3, none, false", "3, key, true"})
  void history(int parallelism, String order, boolean fail) throws Exception {
    TestStream stream = historyOf(1, 3, 4, 2, 4, 3);
    // The stream stays open, so only the watermarks of these events can close the window before them.
    stream.writeNumbered(Sources.KEYS, Sources.KEYS * 2);
    FAIL.set(fail);
    StreamExecutionEnvironment env = flink.env(parallelism);
    MillraceSource<String> source = Sources.builder(stream, "order", order).setWatermarkStrategy(TIMES).build();
    assertWindows(env, Sources.read(env, source), 6000 / WINDOW_MS);
    assertFalse(FAIL.get());
  }

  @DisplayName("flink source: with the strategy in fromSource, a history has no late event, and its last window closes")
  @ParameterizedTest(name = "{0} subtasks, order {1}, a task fails: {2}, {3} ms out of order")
  @CsvSource({"1, key, false, 0", "2, key, false, 20", "3, none, false, 0", "3, key, true, 0", "6, key, false, 0"})
  void fromSourceHistory(int parallelism, String order, boolean fail, int outOfOrderMs) throws Exception {
    TestStream stream = historyOf(1, 3, 4, 2, 4, 3);
    stream.writeNumbered(Sources.KEYS, Sources.KEYS * 3);
    FAIL.set(fail);
    WatermarkStrategy<String> strategy = WatermarkStrategy
        .<String>forBoundedOutOfOrderness(Duration.ofMillis(outOfOrderMs))
        .withTimestampAssigner((event, none) -> time(event));
    StreamExecutionEnvironment env = flink.env(parallelism);
    MillraceSource<String> source = Sources.builder(stream, "order", order).build();
    assertWindows(env, env.fromSource(source, strategy, "events"), 6000 / WINDOW_MS);
    assertFalse(FAIL.get());
  }

  @DisplayName("flink source: with the strategy in fromSource, a segment does not overtake its sibling's successors")
  @ParameterizedTest(name = "{0} subtasks")
  @CsvSource({"1", "2"})
  void fromSourceSibling(int parallelism) throws Exception {
    TestStream stream = historyOf(2);
    TestServer.shared().request("POST", "/api/streams/" + stream.name() + "/scale", """
        {"to": {"seal": ["0.#epoch.0"], "into": [{"low": 0, "high": 0.25}, {"low": 0.25, "high": 0.5}]}}""");
    writeInOrder(stream, 1000 + Sources.KEYS * 2);
    // The successors wait for a checkpoint, while the sibling is read to its end.
    StreamExecutionEnvironment env = flink.env(parallelism, Flink.config("execution.checkpointing.interval", "1s"));
    assertWindows(env, env.fromSource(Sources.builder(stream).build(), TIMES, "events"), 2000 / WINDOW_MS);
  }

  @Test
  @DisplayName("flink source: with the strategy in fromSource, a segment that waits for a checkpoint is not idle")
  void fromSourceIdleness() throws Exception {
    TestStream stream = historyOf(2, 3, 2);
    stream.writeNumbered(Sources.KEYS, Sources.KEYS * 2);
    StreamExecutionEnvironment env = flink.env(4, Flink.config("execution.checkpointing.interval", "1s"));
    WatermarkStrategy<String> strategy = TIMES.withIdleness(Duration.ofMillis(200));
    assertWindows(env, env.fromSource(Sources.builder(stream).build(), strategy, "events"), 3000 / WINDOW_MS);
  }

  @Test
  @DisplayName("flink source: with the strategy in fromSource, no event is late while a live stream splits and merges")
  void fromSourceLive() throws Exception {
    TestStream stream = historyOf(2);
    StreamExecutionEnvironment env = flink.env(2);
    Windows windows = Windows.of(env.fromSource(Sources.builder(stream).build(), TIMES, "events"));
    env.executeAsync();
    windows.sizes.await(1);
    grow(stream, 3, 4, 3, 2);
    stream.writeNumbered(Sources.KEYS, Sources.KEYS * 2);
    windows.assertWhole(5000 / WINDOW_MS);
  }

  @Test
  @DisplayName("flink source: no event is late across the switches of an alias")
  void alias() throws Exception {
    TestStream alias = TestServer.shared().createStream(3).alias();
    for (int segments : new int[] {4, 2}) {
      writeInOrder(alias, 1000);
      alias.switchTo(TestServer.shared().createStream(segments));
    }
    writeInOrder(alias, 1000 + Sources.KEYS * 2);
    StreamExecutionEnvironment env = flink.env(3);
    assertWindows(env, Sources.read(env, Sources.builder(alias).setWatermarkStrategy(TIMES).build()), 3000 / WINDOW_MS);
  }

  @Test
  @DisplayName("flink source: with idleness, neither an empty segment nor an empty stream holds back the watermark")
  void idleness() throws Exception {
    TestStream stream = TestServer.shared().createStream(3);
    stream.write(IntStream.range(0, 1010).mapToObj(n -> "key-" + n % Sources.KEYS + ":" + n / Sources.KEYS).toList(),
        event -> "one key");
    WatermarkStrategy<String> strategy = TIMES.withIdleness(Duration.ofMillis(200));
    StreamExecutionEnvironment env = flink.env(2);
    TestStream empty = TestServer.shared().createStream(1);
    DataStream<String> both = Sources.read(env, Sources.builder(stream).setWatermarkStrategy(strategy).build())
        .union(Sources.read(env, Sources.builder(empty).setWatermarkStrategy(strategy).build()));
    assertWindows(env, both, 1000 / WINDOW_MS);
  }

  @Test
  @DisplayName("flink guide: CountVisits prints the visits of each page per minute")
  void example() throws Exception {
    TestServer.shared().createStream("web/pages", "{}")
        .write(List.of("home,1000", "cart,3000", "home,2000", "home,61000"), visit -> visit.split(",")[0]);
    PrintStream original = System.out;
    ByteArrayOutputStream printed = new ByteArrayOutputStream();
    TestStreamEnvironment.setAsContext(flink.cluster(), 1);
    System.setOut(new PrintStream(printed, true));
    try {
      CountVisits.main(new String[] {TestServer.shared().uri()});
    } finally {
      System.setOut(original);
      TestStreamEnvironment.unsetAsContext();
    }
    List<String> counts = printed.toString().lines().filter(line -> line.startsWith("(")).sorted().toList();
    assertEquals(List.of("(cart,1)", "(home,1)", "(home,2)"), counts);
  }

  private static TestStream historyOf(int... segments) {
    return grow(TestServer.shared().createStream(segments[0]), segments);
  }

  /** Scales to each number of segments in turn, and writes 1,000 events after each step. */
  private static TestStream grow(TestStream stream, int... segments) {
    for (int count : segments) writeInOrder(Sources.grow(stream, 0, count), 1000);
    return stream;
  }

  /**
   * A writer resends what each sealed segment has refused, which would mix up the times in a merged one. So it first
   * finds the successors with single events.
   */
  private static void writeInOrder(TestStream stream, int count) {
    for (int key = 0; key < Sources.KEYS; key++) stream.writeNumbered(Sources.KEYS, 1);
    stream.writeNumbered(Sources.KEYS, count - Sources.KEYS);
  }

  private static void assertWindows(StreamExecutionEnvironment env, DataStream<String> events, int count)
      throws Exception {
    Windows windows = Windows.of(events);
    env.executeAsync();
    windows.assertWhole(count);
  }

  /** The number of events in each closed window, and the events that were late. */
  private record Windows(Output sizes, Output late) {
    static Windows of(DataStream<String> events) {
      SingleOutputStreamOperator<Long> windows = events
          .map(event -> {
            if (time(event) == 3500 && FAIL.getAndSet(false)) throw new IllegalStateException("Planned");
            return 1L;
          })
          .keyBy(one -> one)
          .window(TumblingEventTimeWindows.of(Duration.ofMillis(WINDOW_MS)))
          .sideOutputLateData(LATE)
          .reduce(Long::sum);
      Output sizes = Output.of(windows.map(String::valueOf));
      return new Windows(sizes, Output.of(windows.getSideOutput(LATE).map(String::valueOf)));
    }

    void assertWhole(int count) {
      Await.until(count + " windows have closed", () -> sizes.records().size() >= count || !late.records().isEmpty());
      assertEquals(0, late.records().size(), "late events");
      assertEquals(Collections.nCopies(count, String.valueOf(WINDOW_MS)), sizes.records());
    }
  }

  private static long time(String event) {
    return Numbered.number(event) * Sources.KEYS + Long.parseLong(Numbered.key(event).substring("key-".length()));
  }
}
