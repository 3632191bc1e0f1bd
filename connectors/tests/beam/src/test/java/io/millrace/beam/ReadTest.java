package io.millrace.beam;

import static io.millrace.beam.Pipelines.assertFails;
import static io.millrace.beam.Pipelines.assertReads;
import static io.millrace.beam.Pipelines.read;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.connectors.Options;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.IntStream;
import org.apache.beam.sdk.Pipeline;
import org.apache.beam.sdk.PipelineResult;
import org.apache.beam.sdk.coders.StringUtf8Coder;
import org.apache.beam.sdk.io.range.OffsetRange;
import org.apache.beam.sdk.transforms.display.DisplayData;
import org.apache.beam.sdk.transforms.splittabledofn.OffsetRangeTracker;
import org.apache.beam.sdk.values.PCollection;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(300)
class ReadTest {
  private static final Queue<String> SEEN = new ConcurrentLinkedQueue<>();

  private final TestServer server = TestServer.shared();

  @Test
  @Tag("smoke")
  @DisplayName("beam: a bounded read has the events between two cuts, across a split")
  void bounded() {
    TestStream stream = server.createStream(1);
    stream.writeNumbered(10, 50);
    String start = stream.tail();
    List<String> expected = new ArrayList<>(stream.writeNumbered(10, 250));
    stream.scale(2);
    expected.addAll(stream.writeNumbered(10, 250));
    String end = stream.tail();
    stream.writeNumbered(10, 50);
    assertReads(expected, read(stream).withStart(start).withEnd(end));
  }

  @Test
  @DisplayName("beam: a bounded read splits a segment between events, and reports their positions")
  void splits() {
    TestStream stream = server.createStream(1);
    stream.write(IntStream.range(0, 300).mapToObj(i -> String.format("%9992d", i)).toList(), event -> "key");
    assertReads(IntStream.range(0, 300).mapToObj(i -> i + " at 0/" + i * 10_000).toList(),
        read(stream).withEnd("latest").withDesiredBundleSizeBytes(456_789).withParseFn(
            event -> text(event).strip() + " at " + event.getSegment() + "/" + event.getOffset(),
            StringUtf8Coder.of()));
  }

  @Test
  @DisplayName("beam: a runner can checkpoint a range but not split it, and sees the unread bytes as the backlog")
  void backlog() {
    ReadRangeFn<String> fn = new ReadRangeFn<>(Options.of(Map.of("stream", "a/b")), MillraceIO.readStrings(), false);
    OffsetRangeTracker tracker = fn.newTracker(new OffsetRange(100, 1000));
    assertTrue(tracker.tryClaim(299L));
    assertNull(tracker.trySplit(0.5));
    assertEquals(700, fn.size(tracker.trySplit(0).getResidual()));
  }

  @Test
  @DisplayName("beam: an unbounded read follows splits, merges and a server restart, and ends with the stream's seal")
  void unbounded() {
    TestStream stream = server.createStream(1);
    Pipeline pipeline = Pipelines.create();
    PCollection<String> events = pipeline.apply(read(stream).withParseFn(ReadTest::remember, StringUtf8Coder.of()));
    assertEquals(PCollection.IsBounded.UNBOUNDED, events.isBounded());
    PipelineResult result = pipeline.run();
    for (int segments : new int[] {3, 1, 4, 2}) {
      stream.writeNumbered(20, 200);
      stream.scale(segments);
      stream.writeNumbered(20, 200);
      Await.until("all events are read", () -> SEEN.size() >= stream.written().size());
      if (segments == 1) server.restart();
    }
    stream.writeNumbered(20, 200);
    stream.seal();
    Pipelines.finish(pipeline, result);
    Numbered.assertExactlyOnce(stream.written(), List.copyOf(SEEN));
  }

  @Test
  @DisplayName("beam: a truncated position fails the pipeline, unless the user skips lost data")
  void truncated() {
    TestStream stream = server.createStream(1);
    String start = stream.head();
    stream.writeNumbered(10, 50);
    String lostEnd = stream.tail();
    stream.scale(2);
    stream.writeNumbered(10, 50);
    stream.truncate(stream.tail());
    List<String> kept = stream.writeNumbered(10, 50);
    MillraceIO.Read<String> read = read(stream).withStart(start);
    assertFails(() -> assertReads(kept, read.withEnd("latest")), stream.name(), "on-data-loss");
    assertFails(() -> assertReads(kept, read), stream.name(), "on-data-loss");
    assertReads(kept, read.withEnd("latest").withSkipOnDataLoss());
    assertReads(List.of(), read.withEnd(lostEnd).withSkipOnDataLoss());
    stream.seal();
    assertReads(kept, read.withSkipOnDataLoss());
  }

  @Test
  @DisplayName("beam: a missing stream fails the pipeline")
  void missingStream() {
    assertFails(() -> assertReads(List.of(), read(server.stream("test/missing"))), "test/missing", "'stream'");
  }

  @Test
  @DisplayName("beam: a user who may only read reads over TLS, and a wrong password fails the pipeline")
  void secure() {
    try (TestServer secure = TestServer.startSecure()) {
      TestStream stream = secure.createStream(2);
      stream.writeNumbered(10, 50);
      secure.addUser("reader", "the password of reader", "read", stream.name());
      MillraceIO.Read<String> read = MillraceIO.readStrings().withUri(secure.uri()).withStream(stream.name())
          .withTlsCaFile(stream.options().get("tls.ca-file")).withEnd("latest");
      assertReads(stream.written(), read.withCredentials("reader", "the password of reader"));
      MillraceIO.Read<String> wrong = read.withCredentials("reader", "a bad guess");
      assertFails(() -> assertReads(List.of(), wrong), stream.name(), "'password'");
      String shown = DisplayData.from(wrong).toString();
      assertTrue(shown.contains(stream.name()), shown);
      assertFalse(shown.contains("a bad guess"), shown);
    }
  }

  @Test
  @DisplayName("beam: options that are invalid or have no effect are refused when the pipeline is built")
  void badOptions() {
    MillraceIO.Read<String> read = MillraceIO.readStrings().withStream("a/b");
    assertFails(() -> Pipelines.create().apply(MillraceIO.readStrings()), "'stream'");
    assertFails(() -> Pipelines.create().apply(MillraceIO.read().withStream("a/b")), "a/b", "withParseFn");
    Map.of("order", "key", "group", "billing", "on-data-loss", "ignore").forEach((key, value) ->
        assertFails(() -> Pipelines.create().apply(read.withOptions(Map.of(key, value))), "a/b", "'" + key + "'"));
  }

  private static String remember(MillraceRecord event) {
    SEEN.add(text(event));
    return text(event);
  }

  private static String text(MillraceRecord event) {
    return new String(event.getPayload(), UTF_8);
  }
}
