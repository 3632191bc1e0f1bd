package millrace.interop;

import io.pravega.client.BatchClientFactory;
import io.pravega.client.batch.SegmentIterator;
import io.pravega.client.batch.SegmentRange;
import io.pravega.client.stream.EventRead;
import io.pravega.client.stream.EventStreamReader;
import io.pravega.client.stream.ReinitializationRequiredException;
import io.pravega.client.stream.Stream;
import io.pravega.client.stream.StreamCut;
import io.pravega.client.stream.TruncatedDataException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.function.Predicate;

/** Helpers for reading. */
final class Readers {
    /** Time-out of a single read. Between reads a reader communicates with its group. */
    static final long TURN_MS = 500;
    /** Time in which a reader would get an event if there were one. */
    private static final long QUIET_MS = 1500;

    private Readers() {
    }

    /** Waits for the next event; gives up after 30 s. */
    static EventRead<byte[]> next(EventStreamReader<byte[]> reader) {
        long end = System.nanoTime() + 30_000_000_000L;
        while (System.nanoTime() < end) {
            EventRead<byte[]> read = reader.readNextEvent(TURN_MS);
            if (read.getEvent() != null) {
                return read;
            }
        }
        throw new AssertionError("no event after 30 s");
    }

    static List<byte[]> next(EventStreamReader<byte[]> reader, int count) {
        List<byte[]> events = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            events.add(next(reader).getEvent());
        }
        return events;
    }

    /** Reads until the reader gets the event of a checkpoint. No other event may come first. */
    static void passCheckpoint(EventStreamReader<byte[]> reader, String name) {
        long end = System.nanoTime() + 30_000_000_000L;
        while (System.nanoTime() < end) {
            EventRead<byte[]> read = reader.readNextEvent(TURN_MS);
            Expect.that(read.getEvent() == null, "no event comes before the checkpoint " + name);
            if (read.isCheckpoint()) {
                Expect.equal(read.getCheckpointName(), name, "the checkpoint");
                return;
            }
        }
        throw new AssertionError("no checkpoint after 30 s");
    }

    static void expectQuiet(EventStreamReader<byte[]> reader) {
        long end = System.nanoTime() + QUIET_MS * 1_000_000;
        while (System.nanoTime() < end) {
            Expect.that(reader.readNextEvent(TURN_MS).getEvent() == null, "no further event comes");
        }
    }

    /** Reading must fail: the group was reset, or this reader was declared offline. */
    static void expectReinitialization(EventStreamReader<byte[]> reader) {
        Expect.fails(ReinitializationRequiredException.class, "reading on", () -> {
            long end = System.nanoTime() + 30_000_000_000L;
            while (System.nanoTime() < end) {
                reader.readNextEvent(TURN_MS);
            }
        });
    }

    /** Adds events that are wanted to the list until it has so many. Returns how often the reader reported that data was truncated. */
    static int nextOverGaps(EventStreamReader<byte[]> reader, int count, Predicate<byte[]> wanted, List<byte[]> events) {
        int gaps = 0;
        long end = System.nanoTime() + 40_000_000_000L;
        while (events.size() < count) {
            Expect.that(System.nanoTime() < end, "the events that are left come within 40 s");
            try {
                byte[] event = reader.readNextEvent(TURN_MS).getEvent();
                if (event != null && wanted.test(event)) {
                    events.add(event);
                }
            } catch (TruncatedDataException e) {
                gaps++;
            }
        }
        return gaps;
    }

    /** Reads with all these readers at once until the ledger is full, then makes sure that no event is delivered twice. */
    static void drain(Fixture fixture, List<EventStreamReader<byte[]>> readers, Numbered.Ledger ledger) throws Exception {
        fixture.together(readers.size(), number -> {
            EventStreamReader<byte[]> reader = readers.get(number);
            long last = System.nanoTime();
            while (!ledger.isComplete()) {
                EventRead<byte[]> read = reader.readNextEvent(TURN_MS);
                if (read.getEvent() != null) {
                    ledger.accept(read.getEvent());
                    last = System.nanoTime();
                } else if (System.nanoTime() - last > 30_000_000_000L) {
                    throw new AssertionError("reader " + number + " has had no event for 30 s and events are missing");
                }
            }
            EventRead<byte[]> after = reader.readNextEvent(TURN_MS);
            if (after.getEvent() != null) {
                ledger.accept(after.getEvent());
            }
        });
        ledger.checkComplete();
    }

    /** All events between two cuts, segment after segment, so that those of a key are in order. */
    static List<byte[]> batch(BatchClientFactory batch, Stream stream, StreamCut from, StreamCut to) {
        List<byte[]> events = new ArrayList<>();
        for (SegmentRange range : ranges(batch, stream, from, to)) {
            try (SegmentIterator<byte[]> iterator = batch.readSegment(range, Fixture.BYTES)) {
                iterator.forEachRemaining(events::add);
            }
        }
        return events;
    }

    /** Sorted by id, so that successors come after their predecessors: the epoch is the upper half of an id. */
    static List<SegmentRange> ranges(BatchClientFactory batch, Stream stream, StreamCut from, StreamCut to) {
        List<SegmentRange> ranges = new ArrayList<>();
        batch.getSegments(stream, from, to).getIterator().forEachRemaining(ranges::add);
        ranges.sort(Comparator.comparingLong(SegmentRange::getSegmentId));
        return ranges;
    }

    static List<byte[]> batch(Fixture fixture, Stream stream, StreamCut from, StreamCut to) {
        return batch(fixture.batch(), stream, from, to);
    }

    static List<byte[]> batch(Fixture fixture, Stream stream) {
        return batch(fixture, stream, StreamCut.UNBOUNDED, StreamCut.UNBOUNDED);
    }

    /** The stream must hold exactly so many events, in order. */
    static void expectEvents(Fixture fixture, Stream stream, long count) {
        Numbered.Ledger ledger = new Numbered.Ledger(count);
        batch(fixture, stream).forEach(ledger::accept);
        ledger.checkComplete();
    }
}
