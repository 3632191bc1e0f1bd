package millrace.bench;

import io.pravega.client.ClientConfig;
import io.pravega.client.KeyValueTableFactory;
import io.pravega.client.admin.KeyValueTableManager;
import io.pravega.client.tables.KeyValueTable;
import io.pravega.client.tables.KeyValueTableClientConfiguration;
import io.pravega.client.tables.KeyValueTableConfiguration;
import io.pravega.client.tables.Put;
import io.pravega.client.tables.TableKey;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;

/** Puts or gets single entries of a key-value table, with a fixed number of requests in flight. Every get checks its value. */
final class TableLoad extends Load {
    private static final int KEYS = 20_000;
    private static final int IN_FLIGHT = 100;
    /** Has no factor in common with {@code KEYS}, so the requests visit every key, in a scattered order. */
    private static final int STEP = 7919;

    private final KeyValueTable table;
    private final Semaphore free = new Semaphore(IN_FLIGHT);

    TableLoad(Spec spec, KeyValueTable table, Events events, Phases phases, int writerNumber) {
        super(spec, events, phases, writerNumber);
        this.table = table;
    }

    /** Creates the table and all its entries. */
    static KeyValueTable fill(Spec spec, ClientConfig config, Events events) {
        try (KeyValueTableManager manager = KeyValueTableManager.create(config)) {
            var shape = KeyValueTableConfiguration.builder().partitionCount(spec.segments).primaryKeyLength(Long.BYTES).build();
            manager.createKeyValueTable(spec.scope, spec.stream, shape);
        }
        KeyValueTable table = KeyValueTableFactory.withScope(spec.scope, config)
                .forKeyValueTable(spec.stream, KeyValueTableClientConfiguration.builder().build());
        CompletableFuture<?>[] puts = new CompletableFuture<?>[IN_FLIGHT];
        for (int first = 0; first < KEYS; first += IN_FLIGHT) {
            for (int i = 0; i < IN_FLIGHT; i++) {
                puts[i] = put(table, events, first + i);
            }
            CompletableFuture.allOf(puts).join();
        }
        return table;
    }

    @Override
    void load() throws Exception {
        while (phases.nowMs() < phases.endMs) {
            free.acquire();
            double now = phases.nowMs();
            noteBeginning(now);
            long key = made++ * STEP % KEYS;
            (spec.gets() ? get(key) : put(table, events, key)).whenComplete((result, error) -> {
                if (error == null) {
                    record(now);
                } else {
                    fail(error);
                }
                free.release();
            });
        }
        free.acquire(IN_FLIGHT);
    }

    private static CompletableFuture<?> put(KeyValueTable table, Events events, long key) {
        return table.update(new Put(keyOf(key), events.make(0, key, 0)));
    }

    private CompletableFuture<?> get(long key) {
        return table.get(keyOf(key)).thenAccept(entry -> {
            if (entry == null || !entry.getValue().equals(events.make(0, key, 0))) {
                throw new IllegalStateException("The entry of key " + key + " is missing or wrong");
            }
        });
    }

    private static TableKey keyOf(long key) {
        return new TableKey(ByteBuffer.allocate(Long.BYTES).putLong(0, key));
    }
}
