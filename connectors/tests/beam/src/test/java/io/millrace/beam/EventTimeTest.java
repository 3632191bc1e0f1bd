package io.millrace.beam;

import static io.millrace.beam.Pipelines.read;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.util.Collections;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.IntStream;
import org.apache.beam.sdk.Pipeline;
import org.apache.beam.sdk.PipelineResult;
import org.apache.beam.sdk.transforms.Combine;
import org.apache.beam.sdk.transforms.Count;
import org.apache.beam.sdk.transforms.MapElements;
import org.apache.beam.sdk.transforms.windowing.FixedWindows;
import org.apache.beam.sdk.transforms.windowing.Window;
import org.apache.beam.sdk.values.TypeDescriptors;
import org.joda.time.Duration;
import org.joda.time.Instant;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Events are numbered with their time in seconds. Beam drops late elements, so a late one shows as a short count. */
@Timeout(300)
class EventTimeTest {
  private static final long PAST = Instant.parse("2020-01-01T00:00:00Z").getMillis() / 1000;
  private static final long FUTURE = Instant.parse("2200-01-01T00:00:00Z").getMillis() / 1000;
  private static final Duration MAX_DELAY = Duration.standardSeconds(10);
  private static final Queue<Long> COUNTS = new ConcurrentLinkedQueue<>();

  private final TestStream stream = TestServer.shared().createStream(1);
  private Pipeline pipeline = Pipelines.create();

  @BeforeEach
  void forgetCounts() {
    COUNTS.clear();
  }

  @Test
  @DisplayName("beam: windows close without late events through five scales, also while segments are idle")
  void scaling() {
    Pipelines.finish(pipeline, countThroughScales());
  }

  @Test
  @DisplayName("beam: windows close in the same way on Flink")
  void scalingOnFlink() throws Exception {
    try (FlinkCluster flink = new FlinkCluster()) {
      pipeline = flink.streaming();
      countThroughScales();
    }
  }

  private PipelineResult countThroughScales() {
    long second = PAST;
    for (int segments : new int[] {3, 2, 5, 1, 4}) {
      write(second, 210, 20);
      second += 210;
      stream.scale(segments);
    }
    write(second, 150, 1); // Three of the four open segments never get an event.
    PipelineResult result = count(read(stream).withTimestampFn(EventTimeTest::time, MAX_DELAY));
    awaitCounts(20, 60);

    // An event from a clock that is ahead must not move the watermark, and a late event must not fail the pipeline.
    write(FUTURE + 60, 60, 20);
    write(PAST, 10, 1);
    stream.scale(2);
    write(FUTURE, 60, 20);
    stream.seal();
    awaitCounts(22, 60);
    return result;
  }

  @Test
  @DisplayName("beam: windows close while a backlog is still being read")
  void backlog() {
    write(PAST, 600, 1);
    stream.seal();
    PipelineResult result = count(read(stream).withTimestampFn(event -> {
      if (Numbered.number(event) == PAST + 500) Await.until("a window has closed", () -> !COUNTS.isEmpty());
      return time(event);
    }, MAX_DELAY));
    Pipelines.finish(pipeline, result);
    awaitCounts(10, 60);
  }

  @Test
  @DisplayName("beam: a bounded read has no late events, whatever their order")
  void bounded() {
    for (int minute = 4; minute >= 0; minute--) write(PAST + minute * 60, 60, 1);
    PipelineResult result = count(read(stream).withEnd("latest").withTimestampFn(EventTimeTest::time, Duration.ZERO));
    Pipelines.finish(pipeline, result);
    awaitCounts(5, 60);
  }

  @Test
  @DisplayName("beam: without a timestamp function, windows close in processing time")
  void processingTime() {
    write(PAST, 150, 1);
    PipelineResult result = count(read(stream), Duration.millis(100));
    Await.until("all windows have closed", () -> COUNTS.stream().mapToLong(count -> count).sum() == 150);
    stream.seal();
    Pipelines.finish(pipeline, result);
  }

  @Test
  @DisplayName("beam: the guide's example counts orders by city and minute")
  void example() {
    TestStream orders = TestServer.shared().createStream("shop/orders", "{}");
    TestStream counts = TestServer.shared().createStream("shop/orders-per-minute", "{}");
    orders.write(List.of("2026-01-31T10:00:05Z,Oslo", "2026-01-31T10:00:20Z,Lima", "2026-01-31T10:00:40Z,Oslo",
        "2026-01-31T10:01:10Z,Oslo"), order -> order.split(",")[1]);
    String[] args = {"--uri=" + TestServer.shared().uri()};
    CompletableFuture<Void> job = CompletableFuture.runAsync(() -> OrdersPerMinute.main(args));
    Await.until("three windows have closed", () -> job.isDone() || counts.read().size() >= 3);
    orders.seal();
    job.join();
    assertEquals(List.of("Lima,1", "Oslo,1", "Oslo,2"), counts.read().stream().sorted().toList());
  }

  /** Writes one event for each second, and reverses each ten of them. */
  private void write(long firstSecond, int count, int keys) {
    stream.write(IntStream.range(0, count).map(i -> i / 10 * 10 + 9 - i % 10)
        .mapToObj(i -> Numbered.event("key-" + i % keys, firstSecond + i)).toList(), Numbered::key);
  }

  private static Instant time(String event) {
    return Instant.ofEpochSecond(Numbered.number(event));
  }

  private PipelineResult count(MillraceIO.Read<String> read) {
    return count(read, Duration.standardMinutes(1));
  }

  private PipelineResult count(MillraceIO.Read<String> read, Duration window) {
    pipeline
        .apply(read)
        .apply(Window.into(FixedWindows.of(window)))
        .apply(Combine.globally(Count.<String>combineFn()).withoutDefaults())
        .apply(MapElements.into(TypeDescriptors.booleans()).via(count -> COUNTS.add(count)));
    return pipeline.run();
  }

  private static void awaitCounts(int windows, long count) {
    Await.until(windows + " windows have closed", () -> COUNTS.size() >= windows);
    assertEquals(Collections.nCopies(windows, count), List.copyOf(COUNTS));
  }
}
