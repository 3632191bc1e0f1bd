package millrace.interop;

import io.pravega.client.control.impl.Controller;
import io.pravega.client.segment.impl.Segment;
import io.pravega.client.stream.EventStreamReader;
import io.pravega.client.stream.EventStreamWriter;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.client.stream.ReaderGroupConfig;
import io.pravega.client.stream.Stream;
import io.pravega.client.stream.Transaction;
import io.pravega.client.stream.TransactionalEventStreamWriter;
import io.pravega.client.stream.impl.WriterPosition;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Map;

/** Watermarks from Java's writers to its readers. Each event is its own time. */
final class WatermarkCases {
    private static final Duration PATIENCE = Duration.ofSeconds(50);

    private WatermarkCases() {
    }

    static List<Case> all() {
        return List.of(
                Case.of("watermarks: noted times reach a reader through a scale and past a silent writer", WatermarkCases::noted)
                        .within(Duration.ofMinutes(2)),
                Case.of("watermarks: the time of a commit reaches a reader", WatermarkCases::committed),
                Case.of("watermarks: a time or a position that goes backwards is refused", WatermarkCases::backwards));
    }

    static byte[] event(long time) {
        return ByteBuffer.allocate(8).putLong(time).array();
    }

    /** Writes events of this time under ten keys, and then notes it. */
    static void note(EventStreamWriter<byte[]> writer, long time) {
        for (int key = 0; key < 10; key++) {
            writer.writeEvent(Numbered.keyName(key), event(time)).join();
        }
        writer.noteTime(time);
    }

    /** Reads until the lower bound is this time. Fails if it passes the time, or an event that is still to come. */
    static void readUntil(EventStreamReader<byte[]> reader, Stream stream, long time) throws Exception {
        Expect.eventually(PATIENCE, "the lower bound is " + time, () -> {
            while (true) {
                Long lower = reader.getCurrentTimeWindow(stream).getLowerTimeBound();
                Expect.that(lower == null || lower <= time, "the lower bound " + lower + " is at most " + time);
                byte[] event = reader.readNextEvent(100).getEvent();
                if (event == null) {
                    return lower != null && lower == time;
                }
                Expect.that(lower == null || ByteBuffer.wrap(event).getLong() >= lower, "no event is before " + lower);
            }
        });
    }

    private static void noted(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        // A reader moves to the successors of its segments only at a checkpoint.
        fixture.group("group", ReaderGroupConfig.builder().stream(stream).automaticCheckpointIntervalMillis(1000).build());
        EventStreamReader<byte[]> reader = fixture.reader("reader", "group");
        EventStreamWriter<byte[]> slow = fixture.writer("stream");
        EventStreamWriter<byte[]> fast = fixture.writer("stream");
        note(slow, 100);
        note(fast, 200);
        readUntil(reader, stream, 100);
        Scaling.wholly(fixture, stream, 3);
        note(fast, 300);
        readUntil(reader, stream, 300);
    }

    private static void committed(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        fixture.group("group", "stream");
        EventStreamReader<byte[]> reader = fixture.reader("reader", "group");
        commit(fixture.closing(fixture.events().createTransactionalEventWriter("writer", "stream", Fixture.BYTES,
                EventWriterConfig.builder().build())), 100);
        readUntil(reader, stream, 100);
    }

    static void commit(TransactionalEventStreamWriter<byte[]> writer, long time) throws Exception {
        Transaction<byte[]> transaction = writer.beginTxn();
        for (int key = 0; key < 10; key++) {
            transaction.writeEvent(Numbered.keyName(key), event(time));
        }
        transaction.commit(time);
    }

    private static void backwards(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 1);
        Controller controller = fixture.controller();
        Segment segment = new Segment(fixture.scope, "stream", Scaling.ids(Scaling.current(fixture, stream)).get(0));
        controller.noteTimestampFromWriter("writer", stream, 5, new WriterPosition(Map.of(segment, 10L))).get();
        for (var refusal : Map.of("INVALID_TIME", List.of(4L, 10L), "INVALID_POSITION", List.of(6L, 9L)).entrySet()) {
            WriterPosition position = new WriterPosition(Map.of(segment, refusal.getValue().get(1)));
            String message = Expect.fails(RuntimeException.class, "noting a time", () ->
                    controller.noteTimestampFromWriter("writer", stream, refusal.getValue().get(0), position).get()).getMessage();
            Expect.that(message.contains(refusal.getKey()), message + " names " + refusal.getKey());
        }
        controller.removeWriter("writer", stream).get();
    }
}
