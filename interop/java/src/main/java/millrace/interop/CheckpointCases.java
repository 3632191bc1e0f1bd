package millrace.interop;

import io.pravega.client.admin.impl.ReaderGroupManagerImpl;
import io.pravega.client.connection.impl.SocketConnectionFactoryImpl;
import io.pravega.client.control.impl.Controller;
import io.pravega.client.stream.Checkpoint;
import io.pravega.client.stream.EventRead;
import io.pravega.client.stream.EventStreamReader;
import io.pravega.client.stream.ReaderGroup;
import io.pravega.client.stream.ReaderGroupConfig;
import io.pravega.client.stream.ReaderGroupConfig.StreamDataRetention;
import io.pravega.client.stream.Stream;
import io.pravega.client.stream.StreamCut;
import io.pravega.client.stream.impl.MaxNumberOfCheckpointsExceededException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/** Checkpoints of reader groups, requested and automatic ones. */
final class CheckpointCases {
    private CheckpointCases() {
    }

    static List<Case> all() {
        return List.of(
                Case.of("checkpoints: a group is reset to a checkpoint", CheckpointCases::reset),
                Case.of("checkpoints: a new group starts at a checkpoint", CheckpointCases::start),
                Case.of("checkpoints: several readers take part", CheckpointCases::several),
                Case.of("checkpoints: automatic checkpoints, and the end of a sealed stream", CheckpointCases::automatic),
                Case.of("checkpoints: a dead reader is replaced from the last checkpoint", CheckpointCases::death),
                Case.of("checkpoints: outstanding checkpoints can be cancelled", CheckpointCases::cancel),
                Case.of("checkpoints: stream cuts of a group, without a checkpoint event", CheckpointCases::silent),
                Case.of("checkpoints: a group publishes up to where it no longer needs the stream", CheckpointCases::subscriber),
                Case.of("checkpoints: a group publishes its position at each checkpoint", CheckpointCases::automaticSubscriber),
                Case.of("checkpoints: a scope with a subscriber is deleted", CheckpointCases::scopeOfSubscriber).oursOnly());
    }

    private static Checkpoint checkpoint(Fixture fixture, ReaderGroup group, EventStreamReader<byte[]> reader, String name) throws Exception {
        CompletableFuture<Checkpoint> future = group.initiateCheckpoint(name, fixture.executor);
        Readers.passCheckpoint(reader, name);
        // The reader records its position for the checkpoint with its next read.
        CompletableFuture<Void> done = future.thenRun(() -> { });
        while (!done.isDone()) {
            Expect.that(reader.readNextEvent(100).getEvent() == null, "nothing comes");
        }
        return future.get();
    }

    private static void reset(Fixture fixture) throws Exception {
        fixture.stream("stream", 2);
        fixture.write("stream", 0, 100);
        ReaderGroup group = fixture.group("readers", "stream");
        EventStreamReader<byte[]> reader = fixture.reader("one", "readers");
        Numbered.Ledger first = new Numbered.Ledger(100);
        Readers.next(reader, 100).forEach(first::accept);
        Checkpoint checkpoint = checkpoint(fixture, group, reader, "hundred");
        Checkpoint stored = Checkpoint.fromBytes(checkpoint.toBytes());
        fixture.write("stream", 100, 200);
        Readers.next(reader, 100).forEach(first::accept);
        for (int round = 0; round < 2; round++) {
            group.resetReaderGroup(Fixture.groupConfig().startFromCheckpoint(stored).build());
            Readers.expectReinitialization(reader);
            reader = fixture.reader("again-" + round, "readers");
            Set<Long> seen = new HashSet<>();
            for (byte[] event : Readers.next(reader, 100)) {
                seen.add(number(event));
            }
            Expect.that(seen.size() == 100 && seen.stream().allMatch(number -> number >= 100), "the second hundred is redelivered");
            Readers.expectQuiet(reader);
        }
    }

    /** The number that {@link Fixture#write} gave to the event. */
    private static long number(byte[] event) {
        java.nio.ByteBuffer buffer = java.nio.ByteBuffer.wrap(event);
        return buffer.getLong(8) * 10 + buffer.getInt(4);
    }

    private static void start(Fixture fixture) throws Exception {
        fixture.stream("stream", 3);
        fixture.write("stream", 0, 100);
        ReaderGroup group = fixture.group("readers", "stream");
        EventStreamReader<byte[]> reader = fixture.reader("one", "readers");
        Readers.next(reader, 100);
        Checkpoint checkpoint = checkpoint(fixture, group, reader, "hundred");
        fixture.write("stream", 100, 150);
        fixture.group("others", Fixture.groupConfig().startFromCheckpoint(checkpoint).build());
        EventStreamReader<byte[]> other = fixture.reader("one", "others");
        for (byte[] event : Readers.next(other, 50)) {
            Expect.that(number(event) >= 100, "nothing before the checkpoint comes");
        }
        Readers.expectQuiet(other);
    }

    private static void several(Fixture fixture) throws Exception {
        fixture.stream("stream", 4);
        fixture.write("stream", 0, 2_000);
        ReaderGroup group = fixture.group("readers", "stream");
        List<EventStreamReader<byte[]>> readers = new ArrayList<>();
        for (int i = 0; i < 4; i++) {
            readers.add(fixture.reader("reader-" + i, "readers"));
        }
        Set<Long> before = new HashSet<>();
        CompletableFuture<Checkpoint> checkpoint = group.initiateCheckpoint("middle", fixture.executor);
        fixture.together(4, number -> {
            boolean passed = false;
            int count = 0;
            while (!passed || !checkpoint.isDone()) {
                // Stops reading at the checkpoint, so that it is known which events precede it.
                EventRead<byte[]> read = readers.get(number).readNextEvent(100);
                passed |= read.isCheckpoint();
                if (read.getEvent() != null && !passed) {
                    synchronized (before) {
                        before.add(number(read.getEvent()));
                    }
                    count++;
                }
                if (passed || count > 1_000) {
                    break;
                }
            }
            // The next read tells the group that the reader has passed the checkpoint. Its event comes after the checkpoint.
            while (!checkpoint.isDone()) {
                readers.get(number).readNextEvent(50);
            }
        });
        Set<Long> after = new HashSet<>();
        fixture.group("others", Fixture.groupConfig().startFromCheckpoint(checkpoint.get()).build());
        EventStreamReader<byte[]> other = fixture.reader("one", "others");
        for (byte[] event : Readers.next(other, 2_000 - before.size())) {
            Expect.that(!before.contains(number(event)), "events before the checkpoint are not redelivered");
            after.add(number(event));
        }
        Expect.equal(before.size() + after.size(), 2_000, "the number of events before and after the checkpoint");
        Readers.expectQuiet(other);
    }

    private static void automatic(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        fixture.write("stream", 0, 100);
        fixture.group("readers", ReaderGroupConfig.builder().stream(stream)
                .automaticCheckpointIntervalMillis(500).groupRefreshTimeMillis(300).build());
        EventStreamReader<byte[]> reader = fixture.reader("one", "readers");
        Numbered.Ledger ledger = new Numbered.Ledger(100);
        int checkpoints = 0;
        boolean sealed = false;
        long end = System.nanoTime() + 40_000_000_000L;
        while (true) {
            Expect.that(System.nanoTime() < end, "the end of the stream comes within 40 s");
            EventRead<byte[]> read = reader.readNextEvent(300);
            if (read.getEvent() != null) {
                ledger.accept(read.getEvent());
            } else if (read.isCheckpoint()) {
                checkpoints++;
            } else if (read.isReadCompleted()) {
                break;
            }
            if (!sealed && checkpoints >= 3 && ledger.isComplete()) {
                sealed = fixture.streams.sealStream(fixture.scope, "stream");
            }
        }
        Expect.that(sealed, "reading ends after the stream is sealed, not before");
        ledger.checkComplete();
    }

    private static void death(Fixture fixture) throws Exception {
        fixture.stream("stream", 2);
        fixture.write("stream", 0, 100);
        ReaderGroup group = fixture.group("readers", "stream");
        EventStreamReader<byte[]> dead = fixture.reader("dead", "readers");
        Readers.next(dead, 100);
        checkpoint(fixture, group, dead, "hundred");
        fixture.write("stream", 100, 200);
        Readers.next(dead, 50);
        // Its position is unknown, so the events that it read after the checkpoint are redelivered.
        group.readerOffline("dead", null);
        EventStreamReader<byte[]> next = fixture.reader("next", "readers");
        Set<Long> seen = new HashSet<>();
        for (byte[] event : Readers.next(next, 100)) {
            Expect.that(number(event) >= 100, "no event before the checkpoint is redelivered");
            seen.add(number(event));
        }
        Expect.equal(seen.size(), 100, "the number of different events");
        Readers.expectQuiet(next);
    }

    private static void cancel(Fixture fixture) throws Exception {
        fixture.stream("stream", 1);
        fixture.write("stream", 0, 10);
        fixture.group("readers", "stream");
        // ReaderGroupManager.withScope has only one thread, in which several outstanding checkpoints block each other forever.
        ReaderGroup group = fixture.closing(fixture.closing(new ReaderGroupManagerImpl(fixture.scope, fixture.config,
                new SocketConnectionFactoryImpl(fixture.config))).getReaderGroup("readers"));
        EventStreamReader<byte[]> reader = fixture.reader("one", "readers");
        Readers.next(reader, 10);
        List<CompletableFuture<Checkpoint>> outstanding = new ArrayList<>();
        for (int i = 0; i < 3; i++) {
            outstanding.add(group.initiateCheckpoint("never-" + i, fixture.executor));
        }
        Expect.fails(MaxNumberOfCheckpointsExceededException.class, "a fourth outstanding checkpoint",
                () -> group.initiateCheckpoint("fourth", fixture.executor).get());
        group.cancelOutstandingCheckpoints();
        for (CompletableFuture<Checkpoint> future : outstanding) {
            Expect.fails(Exception.class, "a cancelled checkpoint", future::get);
        }
        checkpoint(fixture, group, reader, "after");
    }

    private static void silent(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        fixture.write("stream", 0, 100);
        ReaderGroup group = fixture.group("readers", "stream");
        EventStreamReader<byte[]> reader = fixture.reader("one", "readers");
        Readers.next(reader, 100);
        CompletableFuture<Map<Stream, StreamCut>> cuts = group.generateStreamCuts(fixture.executor);
        while (!cuts.isDone()) {
            EventRead<byte[]> read = reader.readNextEvent(100);
            Expect.that(read.getEvent() == null && !read.isCheckpoint(), "the reader sees nothing of it");
        }
        StreamCut tail = fixture.tail(stream);
        Expect.equal(StreamCases.positions(cuts.get().get(stream)), StreamCases.positions(tail), "the cut");
    }

    private static void subscriber(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        fixture.write("stream", 0, 100);
        Controller controller = fixture.controller();
        ReaderGroup group = fixture.group("readers", Fixture.groupConfig().stream(stream)
                .retentionType(StreamDataRetention.MANUAL_RELEASE_AT_USER_STREAMCUT).build());
        fixture.group("bystanders", "stream");
        Expect.equal(controller.listSubscribers(fixture.scope, "stream").join(), List.of(fixture.scope + "/readers"), "the subscribers");
        group.updateRetentionStreamCut(Map.of(stream, fixture.tail(stream)));
        group.resetReaderGroup(Fixture.groupConfig().stream(stream).build());
        Expect.equal(controller.listSubscribers(fixture.scope, "stream").join(), List.of(), "the subscribers");
        Expect.fails(UnsupportedOperationException.class, "publishing without being a subscriber",
                () -> group.updateRetentionStreamCut(Map.of(stream, fixture.tail(stream))));
        group.resetReaderGroup(Fixture.groupConfig().stream(stream)
                .retentionType(StreamDataRetention.MANUAL_RELEASE_AT_USER_STREAMCUT).build());
        Expect.equal(controller.listSubscribers(fixture.scope, "stream").join().size(), 1, "the number of subscribers");
        fixture.groups().deleteReaderGroup("readers");
        Expect.equal(controller.listSubscribers(fixture.scope, "stream").join(), List.of(), "the subscribers");
    }

    private static void automaticSubscriber(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        fixture.write("stream", 0, 100);
        ReaderGroup group = fixture.group("readers", Fixture.groupConfig().stream(stream)
                .retentionType(StreamDataRetention.AUTOMATIC_RELEASE_AT_LAST_CHECKPOINT).build());
        EventStreamReader<byte[]> reader = fixture.reader("one", "readers");
        Numbered.Ledger ledger = new Numbered.Ledger(200);
        Readers.next(reader, 100).forEach(ledger::accept);
        checkpoint(fixture, group, reader, "hundred");
        fixture.write("stream", 100, 200);
        Readers.next(reader, 100).forEach(ledger::accept);
        ledger.checkComplete();
        Expect.equal(fixture.controller().listSubscribers(fixture.scope, "stream").join(), List.of(fixture.scope + "/readers"),
                "the subscribers");
        // If streams have a subscriber, Pravega never finishes deleting their scope, nor any scope that is deleted later.
        reader.close();
        fixture.groups().deleteReaderGroup("readers");
    }

    private static void scopeOfSubscriber(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 2);
        fixture.group("readers", Fixture.groupConfig().stream(stream)
                .retentionType(StreamDataRetention.AUTOMATIC_RELEASE_AT_LAST_CHECKPOINT).build());
        Expect.that(fixture.streams.deleteScopeRecursive(fixture.scope), "the scope is deleted");
        Expect.that(!fixture.streams.checkScopeExists(fixture.scope), "it does not exist any more");
    }
}
