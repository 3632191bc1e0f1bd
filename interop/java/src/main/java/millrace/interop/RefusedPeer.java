package millrace.interop;

import io.pravega.client.ClientConfig;
import io.pravega.client.EventStreamClientFactory;
import io.pravega.client.stream.EventStreamWriter;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.client.stream.Transaction;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;

/**
 * {@code RefusedPeer URI SCOPE STREAM}: writers that the server will refuse, driven by {@link Commands}. The events are those of
 * {@link Numbered}, under one key.
 *
 * <pre>
 * open WRITER ATTEMPTS     opens a writer that tries so many times, up to 100 ms apart
 * send WRITER COUNT BYTES  writes the next events, without waiting for them
 * await WRITER             waits for all events so far -> acked COUNT, and then refused MESSAGE if one has failed
 * begin                    begins a transaction, and flushes one event of writer 0
 * finish                   writes a second event, and commits -> refused MESSAGE if that fails
 * </pre>
 */
public final class RefusedPeer {
    private final EventStreamClientFactory events;
    private final String stream;
    private final Map<String, EventStreamWriter<byte[]>> writers = new HashMap<>();
    private final Map<String, List<CompletableFuture<Void>>> acks = new HashMap<>();
    private Transaction<byte[]> transaction;

    private RefusedPeer(EventStreamClientFactory events, String stream) {
        this.events = events;
        this.stream = stream;
    }

    public static void main(String[] args) throws Exception {
        ClientConfig config = ClientConfig.builder().controllerURI(URI.create(args[0])).build();
        Commands.serve(new RefusedPeer(EventStreamClientFactory.withScope(args[1], config), args[2])::run);
    }

    private void run(String[] words) throws Exception {
        switch (words[0]) {
            case "open":
                writers.put(words[1], events.createEventWriter(stream, Fixture.BYTES, trying(Integer.parseInt(words[2]))));
                acks.put(words[1], new ArrayList<>());
                return;
            case "send":
                List<CompletableFuture<Void>> own = acks.get(words[1]);
                for (int i = 0; i < Integer.parseInt(words[2]); i++) {
                    byte[] event = Numbered.event(Integer.parseInt(words[1]), 0, own.size(), Integer.parseInt(words[3]));
                    own.add(writers.get(words[1]).writeEvent(Numbered.keyName(0), event));
                }
                return;
            case "await":
                await(acks.get(words[1]));
                return;
            case "begin":
                transaction = events.createTransactionalEventWriter(stream, Fixture.BYTES, trying(3)).beginTxn();
                transaction.writeEvent(Numbered.keyName(0), Numbered.event(0, 0, 0, 100));
                transaction.flush();
                return;
            case "finish":
                try {
                    transaction.writeEvent(Numbered.keyName(0), Numbered.event(0, 0, 1, 1_000_000));
                    transaction.commit();
                } catch (Exception e) {
                    sayRefused(e);
                }
                return;
            default:
                throw new IllegalArgumentException("no such command: " + words[0]);
        }
    }

    private static EventWriterConfig trying(int attempts) {
        return EventWriterConfig.builder().retryAttempts(attempts).maxBackoffMillis(100).build();
    }

    private static void await(List<CompletableFuture<Void>> futures) throws InterruptedException {
        int acked = 0;
        Throwable first = null;
        for (CompletableFuture<Void> future : futures) {
            try {
                future.get();
                Expect.that(first == null, "no event is acknowledged after a failed one");
                acked++;
            } catch (ExecutionException e) {
                first = first == null ? e : first;
            }
        }
        Commands.say("acked " + acked);
        if (first != null) {
            sayRefused(first);
        }
    }

    private static void sayRefused(Throwable failure) {
        Throwable cause = failure;
        while (cause.getCause() != null) {
            cause = cause.getCause();
        }
        Commands.say("refused " + cause.getMessage());
    }
}
