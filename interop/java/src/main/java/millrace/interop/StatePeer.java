package millrace.interop;

import com.google.gson.Gson;
import io.pravega.client.ClientConfig;
import io.pravega.client.SynchronizerClientFactory;
import io.pravega.client.state.InitialUpdate;
import io.pravega.client.state.Revision;
import io.pravega.client.state.Revisioned;
import io.pravega.client.state.StateSynchronizer;
import io.pravega.client.state.SynchronizerConfig;
import io.pravega.client.state.Update;
import io.pravega.client.stream.Serializer;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.List;

/**
 * {@code StatePeer URI SCOPE STREAM}: a StateSynchronizer with JSON serializers, driven by the {@link Commands} of another program.
 *
 * <pre>
 * initialize COUNT   writes the first state, unless there is one
 * count TIMES        adds one so many times, each time with a conditional update
 * compact            writes a snapshot
 * state              -> COUNT MISSES, after fetching all updates
 * </pre>
 */
public final class StatePeer {
    private static final Gson GSON = new Gson();

    /** Serves as the state and as its snapshot. Gson omits transient fields. */
    private static final class Counter implements Revisioned, InitialUpdate<Counter> {
        private transient String stream;
        private transient Revision revision;
        private final int count;
        /** Steps that were decided on another count than the one that they were applied to. */
        private final int misses;

        Counter(int count, int misses) {
            this.count = count;
            this.misses = misses;
        }

        @Override
        public Counter create(String scopedStreamName, Revision at) {
            Counter created = new Counter(count, misses);
            created.stream = scopedStreamName;
            created.revision = at;
            return created;
        }

        @Override
        public String getScopedStreamName() {
            return stream;
        }

        @Override
        public Revision getRevision() {
            return revision;
        }
    }

    private static final class Step implements Update<Counter> {
        private final int from;

        Step(int from) {
            this.from = from;
        }

        @Override
        public Counter applyTo(Counter old, Revision at) {
            return new Counter(old.count + 1, old.misses + (from == old.count ? 0 : 1)).create(old.stream, at);
        }
    }

    private StatePeer() {
    }

    public static void main(String[] args) throws Exception {
        ClientConfig config = ClientConfig.builder().controllerURI(URI.create(args[0])).build();
        StateSynchronizer<Counter> shared = SynchronizerClientFactory.withScope(args[1], config)
                .createStateSynchronizer(args[2], json(Step.class), json(Counter.class), SynchronizerConfig.builder().build());
        Commands.serve(words -> run(shared, words));
    }

    private static void run(StateSynchronizer<Counter> shared, String[] words) {
        switch (words[0]) {
            case "initialize":
                shared.initialize(new Counter(Integer.parseInt(words[1]), 0));
                return;
            case "count":
                for (int left = Integer.parseInt(words[1]); left > 0; left--) {
                    shared.updateState((Counter state, List<Update<Counter>> updates) -> {
                        updates.add(new Step(state.count));
                    });
                }
                return;
            case "compact":
                shared.compact(state -> state);
                return;
            case "state":
                shared.fetchUpdates();
                Commands.say(shared.getState().count + " " + shared.getState().misses);
                return;
            default:
                throw new IllegalArgumentException("no such command: " + words[0]);
        }
    }

    private static <T> Serializer<T> json(Class<T> type) {
        return new Serializer<T>() {
            @Override
            public ByteBuffer serialize(T value) {
                return ByteBuffer.wrap(GSON.toJson(value).getBytes(StandardCharsets.UTF_8));
            }

            @Override
            public T deserialize(ByteBuffer bytes) {
                return GSON.fromJson(StandardCharsets.UTF_8.decode(bytes).toString(), type);
            }
        };
    }
}
