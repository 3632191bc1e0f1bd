package millrace.interop;

import static millrace.interop.Workloads.did;
import static millrace.interop.Workloads.event;
import static millrace.interop.Workloads.start;

import io.pravega.client.ClientConfig;
import io.pravega.client.EventStreamClientFactory;
import io.pravega.client.admin.ReaderGroupManager;
import io.pravega.client.stream.EventWriterConfig;
import io.pravega.client.stream.ReaderConfig;
import io.pravega.client.stream.ReaderGroupConfig;
import io.pravega.client.stream.impl.UTF8StringSerializer;
import io.pravega.shared.security.auth.DefaultCredentials;
import java.net.URI;
import java.util.ArrayDeque;
import java.util.concurrent.Future;

/** {@code Routine CONTROLLER CA USER PASSWORD}: Pravega's Java client with its defaults, for {@code routine/run.ts}. */
public final class Routine {
    private static final String SCOPE = "default";
    private static final int KEYS = 12;
    private static ClientConfig config;

    public static void main(String[] args) {
        config = ClientConfig.builder().controllerURI(URI.create(args[0])).trustStore(args[1])
                .credentials(new DefaultCredentials(args[3], args[2])).build();
        start("pravega-writer", Routine::write);
        start("pravega-reader", Routine::read);
    }

    private static void write(String name, String id) throws Exception {
        try (var factory = EventStreamClientFactory.withScope(SCOPE, config);
                var writer = factory.createEventWriter("orders", new UTF8StringSerializer(), EventWriterConfig.builder().build())) {
            var sent = new ArrayDeque<Future<?>>();
            for (long number = 1; ; number++) {
                for (int n = 0; n < KEYS; n++) {
                    String key = id + "-" + n;
                    String event = event(key, number);
                    sent.add(writer.writeEvent(key, event).thenRun(() -> did(name, event)));
                }
                while (!sent.isEmpty() && sent.peek().isDone()) {
                    sent.remove().get();
                }
                Thread.sleep(200);
            }
        }
    }

    private static void read(String name, String id) {
        try (var groups = ReaderGroupManager.withScope(SCOPE, config); var factory = EventStreamClientFactory.withScope(SCOPE, config)) {
            groups.createReaderGroup(id, ReaderGroupConfig.builder().stream(SCOPE + "/orders").build());
            try (var reader = factory.createReader("only", id, new UTF8StringSerializer(), ReaderConfig.builder().build())) {
                while (true) {
                    String event = reader.readNextEvent(1000).getEvent();
                    if (event != null) {
                        did(name, event);
                    }
                }
            }
        }
    }
}
