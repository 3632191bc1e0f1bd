package millrace.interop;

import io.pravega.client.BatchClientFactory;
import io.pravega.client.ClientConfig;
import io.pravega.client.EventStreamClientFactory;
import io.pravega.client.admin.ReaderGroupManager;
import io.pravega.client.admin.StreamManager;
import io.pravega.client.batch.SegmentIterator;
import io.pravega.client.batch.SegmentRange;
import io.pravega.client.segment.impl.ServerTimeoutException;
import io.pravega.client.stream.EventRead;
import io.pravega.client.stream.EventStreamReader;
import io.pravega.client.stream.EventStreamWriter;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.client.stream.ReaderConfig;
import io.pravega.client.stream.ReaderGroup;
import io.pravega.client.stream.ReaderGroupConfig;
import io.pravega.client.stream.Serializer;
import io.pravega.client.stream.Stream;
import io.pravega.client.stream.StreamCut;
import io.pravega.client.stream.Transaction;
import io.pravega.client.stream.TransactionalEventStreamWriter;
import java.net.URI;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;

/**
 * {@code Peer URI [CA]}: the Java client, driven by the {@link Commands} of another program. CA is a file with the authority for TLS.
 *
 * <pre>
 * scope SCOPE                                     creates a scope unless it exists
 * stream SCOPE STREAM SEGMENTS                    creates a stream unless it exists
 * write SCOPE STREAM WRITER KEYS COUNT BYTES [MS] writes COUNT events under KEYS keys in turn, spread over MS milliseconds
 *                                                 -> acked WRITER KEY SEQUENCE, for each
 * group SCOPE GROUP STREAM...                     creates a reader group
 * read SCOPE GROUP READER COUNT                   reads COUNT events as a reader of the group, which it then leaves
 *                                                 -> event WRITER KEY SEQUENCE BYTES, for each
 * share SCOPE GROUP READERS COUNT                 the same with several readers, which also ask for the unread bytes
 * batch SCOPE STREAM                              reads the whole stream -> event ..., for each
 * begin SCOPE STREAM                              begins a transaction -> transaction ID
 * find SCOPE STREAM ID                            opens a transaction that another program began -> status STATUS
 * add ID WRITER KEYS COUNT FROM                   writes COUNT events under each of KEYS keys, starting with sequence FROM
 * status ID                                       -> status STATUS
 * note SCOPE STREAM TIME                          writes events of this time, notes it, and leaves the writer open
 * length SCOPE STREAM                             -> length BYTES
 * truncate, update, seal, delete SCOPE STREAM     changes a stream
 * reset, ungroup SCOPE GROUP                      resets or deletes a reader group
 * commit ID, abort ID                             ends a transaction
 * </pre>
 * The events are those of {@link Numbered}.
 */
public final class Peer {
    private static final long PATIENCE_NS = 30_000_000_000L;

    private final ClientConfig config;
    private final Map<String, TransactionalEventStreamWriter<byte[]>> writers = new HashMap<>();
    private final Map<UUID, Transaction<byte[]>> transactions = new HashMap<>();

    private Peer(ClientConfig config) {
        this.config = config;
    }

    public static void main(String[] args) throws Exception {
        ClientConfig.ClientConfigBuilder config = ClientConfig.builder().controllerURI(URI.create(args[0]));
        Commands.serve(new Peer(args.length > 1 ? config.trustStore(args[1]).build() : config.build())::run);
    }

    private void run(String[] words) throws Exception {
        switch (words[0]) {
            case "scope":
                try (StreamManager streams = StreamManager.create(config)) {
                    streams.createScope(words[1]);
                }
                return;
            case "stream":
                try (StreamManager streams = StreamManager.create(config)) {
                    streams.createStream(words[1], words[2], Fixture.segments(Integer.parseInt(words[3])));
                }
                return;
            case "write":
                write(words);
                return;
            case "group":
                group(words);
                return;
            case "read":
                read(words);
                return;
            case "share":
                share(words);
                return;
            case "batch":
                batch(words);
                return;
            case "note":
                WatermarkCases.note(EventStreamClientFactory.withScope(words[1], config)
                        .createEventWriter(words[2], Fixture.BYTES, EventWriterConfig.builder().build()), Long.parseLong(words[3]));
                return;
            case "length":
            case "truncate":
            case "update":
            case "seal":
            case "delete":
                try (StreamManager streams = StreamManager.create(config)) {
                    manage(streams, words[0], words[1], words[2]);
                }
                return;
            case "reset":
                try (ReaderGroupManager groups = ReaderGroupManager.withScope(words[1], config)) {
                    groups.getReaderGroup(words[2]).resetReaderGroup();
                }
                return;
            case "ungroup":
                try (ReaderGroupManager groups = ReaderGroupManager.withScope(words[1], config)) {
                    groups.deleteReaderGroup(words[2]);
                }
                return;
            case "begin":
                Transaction<byte[]> begun = transactions(words[1], words[2]).beginTxn();
                transactions.put(begun.getTxnId(), begun);
                Commands.say("transaction " + begun.getTxnId());
                return;
            case "find":
                Transaction<byte[]> found = transactions(words[1], words[2]).getTxn(UUID.fromString(words[3]));
                transactions.put(found.getTxnId(), found);
                Commands.say("status " + found.checkStatus());
                return;
            case "add":
            case "status":
            case "commit":
            case "abort":
                transact(transactions.get(UUID.fromString(words[1])), words);
                return;
            default:
                throw new IllegalArgumentException("no such command: " + words[0]);
        }
    }

    private static void manage(StreamManager streams, String action, String scope, String stream) throws Exception {
        switch (action) {
            case "length":
                StreamCut tail = streams.fetchStreamInfo(scope, stream).get().getTailStreamCut();
                Commands.say("length " + tail.asImpl().getPositions().values().stream().mapToLong(Long::longValue).sum());
                return;
            case "truncate":
                streams.truncateStream(scope, stream, streams.fetchStreamInfo(scope, stream).get().getTailStreamCut());
                return;
            case "update":
                streams.updateStream(scope, stream, Fixture.segments(1));
                return;
            case "seal":
                streams.sealStream(scope, stream);
                return;
            default:
                streams.deleteStream(scope, stream);
        }
    }

    /** Never closed, since the writer renews the leases of its transactions. */
    private TransactionalEventStreamWriter<byte[]> transactions(String scope, String stream) {
        return writers.computeIfAbsent(scope + "/" + stream, name -> EventStreamClientFactory.withScope(scope, config)
                .createTransactionalEventWriter(stream, Fixture.BYTES, EventWriterConfig.builder().transactionTimeoutTime(30_000).build()));
    }

    private void transact(Transaction<byte[]> transaction, String[] words) throws Exception {
        switch (words[0]) {
            case "add":
                long from = Long.parseLong(words[5]);
                Transactions.write(transaction, Integer.parseInt(words[2]), Integer.parseInt(words[3]), from, from + Long.parseLong(words[4]));
                transaction.flush();
                return;
            case "commit":
                transaction.commit();
                return;
            case "abort":
                transaction.abort();
                return;
            default:
                Commands.say("status " + transaction.checkStatus());
        }
    }

    private void write(String[] words) throws Exception {
        int id = Integer.parseInt(words[3]);
        int keys = Integer.parseInt(words[4]);
        int count = Integer.parseInt(words[5]);
        int bytes = Integer.parseInt(words[6]);
        long ns = words.length > 7 ? TimeUnit.MILLISECONDS.toNanos(Long.parseLong(words[7])) : 0;
        try (EventStreamClientFactory events = EventStreamClientFactory.withScope(words[1], config);
                EventStreamWriter<byte[]> writer = events.createEventWriter(words[2], Fixture.BYTES,
                        EventWriterConfig.builder().enableLargeEvents(bytes > Serializer.MAX_EVENT_SIZE).build())) {
            List<CompletableFuture<Void>> acks = new ArrayList<>();
            long start = System.nanoTime();
            for (int i = 0; i < count; i++) {
                TimeUnit.NANOSECONDS.sleep(start + ns * i / count - System.nanoTime());
                int key = i % keys;
                int sequence = i / keys;
                acks.add(writer.writeEvent(Numbered.keyName(key), Numbered.event(id, key, sequence, bytes))
                        .thenRun(() -> Commands.say("acked " + id + " " + key + " " + sequence)));
            }
            // A flush may return before the last futures are complete.
            Fixture.joinAll(acks);
        }
    }

    private void group(String[] words) throws Exception {
        ReaderGroupConfig.ReaderGroupConfigBuilder group = ReaderGroupConfig.builder();
        for (String stream : Arrays.copyOfRange(words, 3, words.length)) {
            group.stream(Stream.of(words[1], stream));
        }
        try (ReaderGroupManager groups = ReaderGroupManager.withScope(words[1], config)) {
            groups.createReaderGroup(words[2], group.automaticCheckpointIntervalMillis(1_000).groupRefreshTimeMillis(500).build());
        }
    }

    private void read(String[] words) throws Exception {
        int count = Integer.parseInt(words[4]);
        try (EventStreamClientFactory events = EventStreamClientFactory.withScope(words[1], config);
                EventStreamReader<byte[]> reader = events.createReader(words[3], words[2], Fixture.BYTES, ReaderConfig.builder().build())) {
            long last = System.nanoTime();
            for (int got = 0; got < count;) {
                EventRead<byte[]> read = reader.readNextEvent(Readers.TURN_MS);
                if (read.getEvent() != null) {
                    tell(read.getEvent());
                    got++;
                    last = System.nanoTime();
                } else if (System.nanoTime() - last > PATIENCE_NS) {
                    throw new AssertionError("no event for 30 s after " + got + " of " + count);
                }
            }
        }
    }

    private void share(String[] words) throws Exception {
        AtomicInteger left = new AtomicInteger(Integer.parseInt(words[4]));
        try (EventStreamClientFactory events = EventStreamClientFactory.withScope(words[1], config);
                ReaderGroupManager groups = ReaderGroupManager.withScope(words[1], config);
                ReaderGroup group = groups.getReaderGroup(words[2])) {
            List<CompletableFuture<Void>> readers = new ArrayList<>();
            for (int i = 0; i < Integer.parseInt(words[3]); i++) {
                EventStreamReader<byte[]> reader = events.createReader("reader-" + i, words[2], Fixture.BYTES, ReaderConfig.builder().build());
                readers.add(CompletableFuture.runAsync(() -> {
                    try (reader) {
                        while (left.get() > 0) {
                            byte[] event = unlessTimedOut(() -> reader.readNextEvent(Readers.TURN_MS).getEvent());
                            if (event != null) {
                                tell(event);
                                left.decrementAndGet();
                            }
                        }
                    }
                }, task -> new Thread(task).start()));
            }
            while (readers.stream().noneMatch(CompletableFuture::isDone)) {
                unlessTimedOut(() -> group.getMetrics().unreadBytes());
                TimeUnit.MILLISECONDS.sleep(100);
            }
            left.set(0);
            Fixture.joinAll(readers);
        }
    }

    /** Null after a timeout. While the server restarts, the client's backoff can outlast its own limit for reading a group's state. */
    private static <T> T unlessTimedOut(Supplier<T> call) {
        try {
            return call.get();
        } catch (ServerTimeoutException e) {
            return null;
        }
    }

    private void batch(String[] words) throws Exception {
        try (BatchClientFactory batch = BatchClientFactory.withScope(words[1], config)) {
            Stream stream = Stream.of(words[1], words[2]);
            for (SegmentRange range : Readers.ranges(batch, stream, StreamCut.UNBOUNDED, StreamCut.UNBOUNDED)) {
                try (SegmentIterator<byte[]> events = batch.readSegment(range, Fixture.BYTES)) {
                    events.forEachRemaining(this::tell);
                }
            }
        }
    }

    private void tell(byte[] bytes) {
        ByteBuffer event = ByteBuffer.wrap(bytes);
        int writer = event.getInt();
        int key = event.getInt();
        long sequence = event.getLong();
        Expect.sameBytes(bytes, Numbered.event(writer, key, sequence, bytes.length), "event " + sequence + " of writer " + writer);
        Commands.say("event " + writer + " " + key + " " + sequence + " " + bytes.length);
    }
}
