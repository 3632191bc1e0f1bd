package millrace.interop;

import static millrace.interop.Workloads.did;
import static millrace.interop.Workloads.event;
import static millrace.interop.Workloads.start;

import io.pravega.client.ClientConfig;
import io.pravega.client.EventStreamClientFactory;
import io.pravega.client.admin.ReaderGroupManager;
import io.pravega.client.segment.impl.ServerTimeoutException;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.client.stream.ReaderConfig;
import io.pravega.client.stream.ReaderGroupConfig;
import io.pravega.client.stream.TruncatedDataException;
import io.pravega.client.stream.impl.UTF8StringSerializer;
import io.pravega.shared.security.auth.DefaultCredentials;
import java.net.URI;
import java.util.ArrayDeque;
import java.util.concurrent.Future;

/** {@code Soak CONTROLLER CA USER PASSWORD}: Pravega's workloads in the soak. {@code soak/client.ts} describes the output. */
public final class Soak {
    private static final String SCOPE = "default";
    private static final int KEYS = 4;
    private static final int IN_FLIGHT_MAX = 100;
    private static ClientConfig config;

    public static void main(String[] args) {
        config = ClientConfig.builder().controllerURI(URI.create(args[0])).trustStore(args[1])
                .credentials(new DefaultCredentials(args[3], args[2])).build();
        start("pravega-writer", Soak::write);
        start("pravega-reader", Soak::read);
    }

    private static void write(String name, String id) throws Exception {
        var patient = EventWriterConfig.builder().retryAttempts(100).maxBackoffMillis(2000).build();
        try (var factory = EventStreamClientFactory.withScope(SCOPE, config);
                var writer = factory.createEventWriter("orders", new UTF8StringSerializer(), patient)) {
            var recent = new ArrayDeque<Future<?>>();
            for (long n = 0; ; n++) {
                String key = id + "-" + n % KEYS;
                String event = event(key, n / KEYS + 1);
                recent.add(writer.writeEvent(key, event).thenRun(() -> did(name, event)));
                if (recent.size() > IN_FLIGHT_MAX) {
                    recent.remove().get();
                }
                Thread.sleep(500);
            }
        }
    }

    private static void read(String name, String id) {
        try (var groups = ReaderGroupManager.withScope(SCOPE, config); var factory = EventStreamClientFactory.withScope(SCOPE, config)) {
            // A reader moves on to the successors of a segment only at a checkpoint.
            groups.createReaderGroup(id, ReaderGroupConfig.builder().stream(SCOPE + "/orders").automaticCheckpointIntervalMillis(3000).build());
            try (var reader = factory.createReader("only", id, new UTF8StringSerializer(), ReaderConfig.builder().build())) {
                while (true) {
                    try {
                        String event = reader.readNextEvent(1000).getEvent();
                        if (event != null) {
                            did(name, event);
                        }
                    } catch (ServerTimeoutException | TruncatedDataException e) {
                        // A fault can outlast the client's fixed timeout for the group's state. The history shows any loss.
                        e.printStackTrace();
                    }
                }
            }
        }
    }
}
