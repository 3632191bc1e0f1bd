package millrace.interop;

import static millrace.interop.KeyValueTableCases.key;
import static millrace.interop.KeyValueTableCases.number;

import io.pravega.client.ClientConfig;
import io.pravega.client.KeyValueTableFactory;
import io.pravega.client.admin.KeyValueTableManager;
import io.pravega.client.admin.StreamManager;
import io.pravega.client.tables.KeyValueTable;
import io.pravega.client.tables.KeyValueTableClientConfiguration;
import io.pravega.client.tables.Put;
import io.pravega.client.tables.TableEntry;
import io.pravega.shared.security.auth.DefaultCredentials;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * {@code TablePeer URI}: uses the key-value table {@code shop/prices} as several users, whose passwords are their names. Driven
 * by {@link Commands}.
 *
 * <pre>
 * create USER           creates the scope and the table
 * open USER ATTEMPTS    opens the table for the user's later commands, which try each request so often
 * put USER FROM TO      puts the entries with these numbers, and says "event N" for each that is acknowledged
 * list USER             says the number of each entry, in the order of the keys
 * delete USER           deletes the table
 * </pre>
 */
public final class TablePeer {
    private static final String SCOPE = "shop";
    private static final String NAME = "prices";
    private static final int IN_FLIGHT = 20;

    private final URI controller;
    private final Map<String, KeyValueTable> open = new HashMap<>();

    private TablePeer(URI controller) {
        this.controller = controller;
    }

    public static void main(String[] args) throws Exception {
        Commands.serve(new TablePeer(URI.create(args[0]))::obey);
    }

    private void obey(String[] words) throws Exception {
        String user = words[1];
        ClientConfig config = ClientConfig.builder().controllerURI(controller).credentials(new DefaultCredentials(user, user)).build();
        switch (words[0]) {
            case "create":
                try (StreamManager streams = StreamManager.create(config); KeyValueTableManager tables = KeyValueTableManager.create(config)) {
                    streams.createScope(SCOPE);
                    tables.createKeyValueTable(SCOPE, NAME, KeyValueTableCases.partitions(4));
                }
                break;
            case "open":
                var retries = KeyValueTableClientConfiguration.builder().maxBackoffMillis(500).retryAttempts(Integer.parseInt(words[2]));
                open.put(user, KeyValueTableFactory.withScope(SCOPE, config).forKeyValueTable(NAME, retries.build()));
                break;
            case "put":
                put(open.get(user), Integer.parseInt(words[2]), Integer.parseInt(words[3]));
                break;
            case "list":
                for (TableEntry entry : KeyValueTableCases.drain(open.get(user).iterator().maxIterationSize(100).all().entries())) {
                    Expect.equal(entry.getValue(), entry.getKey().getPrimaryKey(), "the value");
                    Commands.say(String.valueOf(entry.getValue().getInt(0)));
                }
                break;
            case "delete":
                try (KeyValueTableManager tables = KeyValueTableManager.create(config)) {
                    Expect.that(tables.deleteKeyValueTable(SCOPE, NAME), "the table is deleted");
                }
                break;
            default:
                throw new IllegalArgumentException("Unknown command " + words[0]);
        }
    }

    private static void put(KeyValueTable table, int from, int to) throws Exception {
        for (int first = from; first < to; first += IN_FLIGHT) {
            List<CompletableFuture<Void>> puts = new ArrayList<>();
            for (int next = first; next < Math.min(to, first + IN_FLIGHT); next++) {
                int at = next;
                puts.add(table.update(new Put(key(at, 0), number(at))).thenRun(() -> Commands.say("event " + at)));
            }
            Fixture.joinAll(puts);
        }
    }
}
