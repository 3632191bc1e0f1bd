package millrace.interop;

import io.pravega.client.ClientConfig;
import io.pravega.client.EventStreamClientFactory;
import io.pravega.client.admin.ReaderGroupManager;
import io.pravega.client.admin.StreamManager;
import io.pravega.client.connection.impl.ConnectionPoolImpl;
import io.pravega.client.connection.impl.SocketConnectionFactoryImpl;
import io.pravega.client.control.impl.Controller;
import io.pravega.client.control.impl.ControllerImpl;
import io.pravega.client.control.impl.ControllerImplConfig;
import io.pravega.client.stream.EventRead;
import io.pravega.client.stream.EventStreamReader;
import io.pravega.client.stream.EventStreamWriter;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.client.stream.Position;
import io.pravega.client.stream.ReaderConfig;
import io.pravega.client.stream.ReaderGroup;
import io.pravega.client.stream.ReaderGroupConfig;
import io.pravega.client.stream.Stream;
import java.io.BufferedReader;
import java.io.BufferedWriter;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/**
 * {@code Acked URI SCOPE STREAM LOG SEED plain|transactional|elastic fast|paced|slow|steered [SECONDS]}: writers and a reader that work while the server is killed, until the
 * standard input ends. Acknowledged, sent and read events are listed in LOG, LOG.sent and LOG.read, one per line with writer, key and sequence, for
 * {@link Check}. The program prints the number of acknowledgements when it grows. With {@code elastic} it also scales the stream at times
 * and writes transactions, listed in LOG.transactions. It prints "behind" when one of its writers lags, and "level" when none does any more.
 * {@code transactional} is like {@code elastic}, but leaves the scaling to the caller.
 * With {@code paced} it writes a tenth as fast, and ends only when its reader has got the acknowledged events, or has had SECONDS for that.
 * {@code slow} is like {@code paced}, at a tenth of its rate.
 * {@code steered} is like {@code paced}, but each line of the input sets the writers' pause in milliseconds, and they retry as the client does
 * by default. It also prints "waited MS", the longest wait for an acknowledgement since the last such line.
 */
public final class Acked {
    private static final int WRITERS = 4;
    private static final int KEYS = 16;
    /** The minimum; an elastic load has up to SEGMENTS_MAX. */
    private static final int SEGMENTS = 2;
    private static final int SEGMENTS_MAX = 8;
    /**
     * The commit of a transaction that was open during a scale adds two epochs. Java writers go through the segments of all epochs one by
     * one, and with more transactions they cannot keep up.
     */
    private static final int TRANSACTION_WRITERS = 1;
    private static final int SCALE_PAUSE_MS_MIN = 2_000;
    private static final int SCALE_PAUSE_MS_MAX = 8_000;
    /**
     * A writer that lags has had no acknowledgement for so long. Scales and kills wait for it, or it would never catch up on a busy machine
     * (pravega.md 90).
     */
    private static final long BEHIND_SECONDS_MIN = 15;
    /** Upper limit of that wait: the client may have forgotten all its events, see {@link #write}. */
    private static final long BEHIND_SECONDS_MAX = 60;
    /** Unacknowledged events per writer. More would only make the lists longer. */
    private static final int IN_FLIGHT_MAX = 256;
    /** Enough to keep several nodes busy, although each write waits for a bucket. */
    private static final int STEERED_IN_FLIGHT_MAX = 1024;
    private static final int EVENTS_PER_PAUSE = 8;
    private static final long PAUSE_MS = 4;
    private static final long PACED_PAUSE_MS = 40;
    private static final long LAST_ACKS_SECONDS_MAX = 120;
    private static final long SILENT_SECONDS_MAX = 45;

    private final ClientConfig config;
    private final String scope;
    private final String stream;
    private final long seed;
    private final boolean elastic;
    private final boolean transactional;
    private final boolean paced;
    private final boolean steered;
    private final int inFlightMax;
    private final long readerSecondsMax;
    private volatile long pauseMs;
    private final AtomicLong waitedNanos = new AtomicLong();
    private final AtomicBoolean stopping = new AtomicBoolean();
    private final AtomicBoolean readerStopping = new AtomicBoolean();
    private final AtomicLong acked = new AtomicLong();
    private final AtomicLong failed = new AtomicLong();
    /** For each writer, by System.nanoTime. */
    private final AtomicLongArray ackedAt = new AtomicLongArray(WRITERS);
    private final Log ackLog;
    private final Log sentLog;
    private final Log readLog;
    private final TransactionLoad transactions;

    private Acked(String[] args) throws IOException {
        config = ClientConfig.builder().controllerURI(URI.create(args[0])).build();
        scope = args[1];
        stream = args[2];
        ackLog = new Log(Path.of(args[3]));
        sentLog = new Log(Path.of(args[3] + ".sent"));
        readLog = new Log(Path.of(args[3] + ".read"));
        seed = Long.parseLong(args[4]);
        elastic = args[5].equals("elastic");
        transactional = elastic || args[5].equals("transactional");
        steered = args[6].equals("steered");
        boolean slow = args[6].equals("slow");
        paced = steered || slow || args[6].equals("paced");
        readerSecondsMax = args.length > 7 ? Long.parseLong(args[7]) : Long.MAX_VALUE;
        inFlightMax = steered ? STEERED_IN_FLIGHT_MAX : IN_FLIGHT_MAX;
        pauseMs = slow ? 10 * PACED_PAUSE_MS : paced ? PACED_PAUSE_MS : PAUSE_MS;
        transactions = new TransactionLoad(config, scope, stream, Path.of(args[3] + ".transactions"), seed, stopping);
    }

    /** A list of events, in the order of the calls. */
    private static final class Log {
        private final BufferedWriter out;
        /** The highest sequence of each writer and key. */
        private final Map<Integer, Long> highest = new ConcurrentHashMap<>();

        Log(Path path) throws IOException {
            out = Files.newBufferedWriter(path);
        }

        synchronized void add(int writer, int key, long sequence) {
            highest.merge(writer * KEYS + key, sequence, Math::max);
            try {
                out.write(writer + " " + key + " " + sequence + "\n");
            } catch (IOException e) {
                throw new IllegalStateException("cannot write the log", e);
            }
        }

        boolean reaches(Log other) {
            return other.highest.entrySet().stream().allMatch(last -> highest.getOrDefault(last.getKey(), -1L) >= last.getValue());
        }

        synchronized void close() throws IOException {
            out.close();
        }
    }

    public static void main(String[] args) throws Exception {
        new Acked(args).run();
        System.exit(0);
    }

    private void run() throws Exception {
        try (StreamManager streams = StreamManager.create(config)) {
            streams.createScope(scope);
            streams.createStream(scope, stream, Fixture.segments(SEGMENTS));
        }
        try (ReaderGroupManager groups = ReaderGroupManager.withScope(scope, config)) {
            groups.createReaderGroup("tail", ReaderGroupConfig.builder().stream(Stream.of(scope, stream))
                    .automaticCheckpointIntervalMillis(1_000).groupRefreshTimeMillis(500).build());
        }
        List<Thread> writers = new ArrayList<>();
        for (int i = 0; i < WRITERS; i++) {
            int writer = i;
            ackedAt.set(writer, System.nanoTime());
            writers.add(new Thread(() -> write(writer), "writer-" + i));
        }
        for (int i = 0; transactional && i < TRANSACTION_WRITERS; i++) {
            int writer = TransactionLoad.WRITER_FIRST + i;
            writers.add(new Thread(() -> transactions.write(writer), "transactions-" + i));
        }
        writers.forEach(Thread::start);
        Thread reader = background(this::read, "reader");
        background(this::tell, "teller");
        if (elastic) {
            background(this::scale, "scaler");
        }
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> pauseMs = Long.parseLong(line));
        stopping.set(true);
        for (Thread writer : writers) {
            writer.join();
        }
        long writtenAt = System.nanoTime();
        while (paced && !readLog.reaches(ackLog) && secondsSince(writtenAt) < readerSecondsMax) {
            pause(20);
        }
        readerStopping.set(true);
        // A reader that waits for a reply cannot be stopped. The events that it has read are in the log.
        reader.join(2_000);
        ackLog.close();
        sentLog.close();
        readLog.close();
        transactions.close();
        System.out.println("done " + acked.get() + " acknowledged, " + failed.get() + " failed in the client");
    }

    private static Thread background(Runnable work, String name) {
        Thread thread = new Thread(work, name);
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    /**
     * With short pauses between attempts, so that the writers notice a restart of the server soon. The faults of a cluster last longer than
     * 100 attempts, and a writer that gives up while it follows a scale may never return.
     */
    private EventStreamWriter<byte[]> open(EventStreamClientFactory events) {
        var settings = EventWriterConfig.builder();
        if (!steered) {
            settings.initialBackoffMillis(10).backoffMultiple(2).maxBackoffMillis(100).retryAttempts(paced ? 3_000 : 100);
        }
        return events.createEventWriter(stream, Fixture.BYTES, settings.build());
    }

    private void write(int writer) {
        Random random = new Random(seed * 31 + writer);
        long[] next = new long[KEYS];
        Semaphore inFlight = new Semaphore(inFlightMax);
        AtomicBoolean broken = new AtomicBoolean();
        try {
            EventStreamClientFactory events = EventStreamClientFactory.withScope(scope, config);
            EventStreamWriter<byte[]> stub = open(events);
            while (!stopping.get()) {
                if (broken.getAndSet(false)) {
                    // The events that failed may be stored or not. They are not sent again.
                    inFlight.tryAcquire(inFlightMax, 5, TimeUnit.SECONDS);
                    inFlight = new Semaphore(inFlightMax);
                    stub = open(events);
                }
                for (int i = 0; i < EVENTS_PER_PAUSE; i++) {
                    send(stub, writer, random, next, inFlight, broken);
                }
                Thread.sleep(pauseMs);
            }
            if (inFlight.tryAcquire(inFlightMax, LAST_ACKS_SECONDS_MAX, TimeUnit.SECONDS)) {
                events.close();
            } else {
                // If a connection breaks while the client moves events from a sealed segment to its successors, it forgets them, and
                // its close may never return. These events were not acknowledged.
                System.out.println("writer " + writer + ": the client never says what became of "
                        + (inFlightMax - inFlight.availablePermits()) + " events");
            }
        } catch (Exception e) {
            System.out.println("writer " + writer + " ended: " + e);
        }
    }

    private void send(EventStreamWriter<byte[]> stub, int writer, Random random, long[] next, Semaphore inFlight, AtomicBoolean broken)
            throws InterruptedException {
        while (!inFlight.tryAcquire(100, TimeUnit.MILLISECONDS)) {
            if (stopping.get() || broken.get()) {
                return;
            }
        }
        int key = random.nextInt(KEYS);
        long sequence = next[key]++;
        // Most events are small and a few fill many blocks, so that kills interrupt frames of all lengths.
        int bytes = random.nextInt(200) == 0 ? random.nextInt(300_000) : random.nextInt(500);
        sentLog.add(writer, key, sequence);
        long sentAt = System.nanoTime();
        try {
            stub.writeEvent(Numbered.keyName(key), Numbered.event(writer, key, sequence, bytes)).whenComplete((nothing, failure) -> {
                if (failure == null) {
                    ackLog.add(writer, key, sequence);
                    waitedNanos.accumulateAndGet(System.nanoTime() - sentAt, Math::max);
                    acked.incrementAndGet();
                    ackedAt.set(writer, System.nanoTime());
                } else {
                    failed.incrementAndGet();
                    broken.set(true);
                }
                inFlight.release();
            });
        } catch (RuntimeException e) {
            inFlight.release();
            failed.incrementAndGet();
            broken.set(true);
        }
    }

    private void read() {
        for (int reader = 0; !readerStopping.get(); reader++) {
            Position position = null;
            try (EventStreamClientFactory events = EventStreamClientFactory.withScope(scope, config);
                    EventStreamReader<byte[]> stub = events.createReader("reader-" + reader, "tail", Fixture.BYTES,
                            ReaderConfig.builder().build())) {
                while (!readerStopping.get()) {
                    EventRead<byte[]> read = stub.readNextEvent(100);
                    position = read.getPosition();
                    byte[] event = read.getEvent();
                    if (event != null) {
                        var header = java.nio.ByteBuffer.wrap(event);
                        readLog.add(header.getInt(), header.getInt(), header.getLong());
                    }
                }
            } catch (RuntimeException e) {
                System.out.println("the reader restarts after " + e);
                do {
                    pause(1_000);
                } while (!readerStopping.get() && !declaresOffline("reader-" + reader, position));
            }
        }
    }

    /** A reader whose close has failed keeps its segments. */
    private boolean declaresOffline(String reader, Position position) {
        try (ReaderGroupManager groups = ReaderGroupManager.withScope(scope, config);
                ReaderGroup group = groups.getReaderGroup("tail")) {
            group.readerOffline(reader, position);
            return true;
        } catch (RuntimeException e) {
            return false;
        }
    }

    /** Other programs scale the same stream, and the server is killed, so a scale may fail. */
    private void scale() {
        Random random = new Random(seed);
        ScheduledExecutorService executor = Executors.newScheduledThreadPool(2);
        Stream scaled = Stream.of(scope, stream);
        try (ConnectionPoolImpl connections = new ConnectionPoolImpl(config, new SocketConnectionFactoryImpl(config));
                Controller controller = new ControllerImpl(ControllerImplConfig.builder().clientConfig(config).build(),
                        connections.getInternalExecutor())) {
            while (!stopping.get()) {
                pause(SCALE_PAUSE_MS_MIN + random.nextInt(SCALE_PAUSE_MS_MAX - SCALE_PAUSE_MS_MIN));
                while (isBehind()) {
                    pause(20);
                }
                try {
                    Scaling.Plan plan = Scaling.random(controller, scaled, random, SEGMENTS, SEGMENTS_MAX);
                    Scaling.scale(controller, scaled, plan.seal, plan.into, executor);
                } catch (Exception e) {
                    // The server finishes a scale that was interrupted.
                }
            }
        }
    }

    private boolean isBehind() {
        return IntStream.range(0, WRITERS).mapToLong(writer -> secondsSince(ackedAt.get(writer)))
                .anyMatch(seconds -> seconds >= BEHIND_SECONDS_MIN && seconds < BEHIND_SECONDS_MAX);
    }

    private static long secondsSince(long nanoTime) {
        return TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - nanoTime);
    }

    private void tell() {
        boolean toldBehind = false;
        long told = 0;
        long toldAt = System.nanoTime();
        while (true) {
            long count = acked.get();
            if (count > told) {
                System.out.println("acked " + count);
                if (steered) {
                    System.out.println("waited " + TimeUnit.NANOSECONDS.toMillis(waitedNanos.getAndSet(0)));
                }
                told = count;
                toldAt = System.nanoTime();
            } else if (secondsSince(toldAt) >= SILENT_SECONDS_MAX) {
                tellStacks();
                toldAt = System.nanoTime();
            }
            if (isBehind() != toldBehind) {
                toldBehind = !toldBehind;
                System.out.println(toldBehind ? "behind" : "level");
            }
            pause(20);
        }
    }

    /** After a failed run, the stacks show whether the client waited for the server or for itself. */
    private static void tellStacks() {
        System.out.println("no acknowledgement for " + SILENT_SECONDS_MAX + " s");
        Thread.getAllStackTraces().forEach((thread, stack) -> {
            List<String> calls = Arrays.stream(stack)
                    .filter(call -> call.getClassName().startsWith("io.pravega.client") && !call.getClassName().contains("$$Lambda"))
                    .map(call -> call.getFileName() + ":" + call.getLineNumber() + " " + call.getMethodName()).collect(Collectors.toList());
            if (!calls.isEmpty() && !thread.getName().startsWith("ClientSocketReaders")) {
                System.out.println(thread.getName() + " is " + thread.getState() + " in " + String.join(" < ", calls));
            }
        });
    }

    private static void pause(long ms) {
        try {
            Thread.sleep(ms);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }
}
