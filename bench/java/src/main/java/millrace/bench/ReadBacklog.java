package millrace.bench;

import io.pravega.client.BatchClientFactory;
import io.pravega.client.ClientConfig;
import io.pravega.client.batch.SegmentIterator;
import io.pravega.client.batch.SegmentRange;
import io.pravega.client.stream.Stream;
import io.pravega.client.stream.StreamCut;
import io.pravega.client.stream.impl.ByteArraySerializer;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** The baseline of the connectors: Pravega's batch client. The arguments are URI THREADS SCOPE/STREAM... */
public final class ReadBacklog {
    public static void main(String[] args) throws Exception {
        ClientConfig config = ClientConfig.builder().controllerURI(URI.create(args[0])).build();
        ExecutorService threads = Executors.newFixedThreadPool(Integer.parseInt(args[1]));
        for (int i = 2; i < args.length; i++) {
            Stream stream = Stream.of(args[i]);
            try (BatchClientFactory client = BatchClientFactory.withScope(stream.getScope(), config)) {
                long began = System.nanoTime();
                List<Callable<Long>> tasks = new ArrayList<>();
                client.getSegments(stream, StreamCut.UNBOUNDED, StreamCut.UNBOUNDED).getIterator()
                        .forEachRemaining(range -> tasks.add(() -> read(client, range)));
                long bytes = 0;
                for (Future<Long> task : threads.invokeAll(tasks)) {
                    bytes += task.get();
                }
                System.out.printf("{\"event\":\"read\",\"bytes\":%d,\"ms\":%d}%n", bytes, (System.nanoTime() - began) / 1_000_000);
            }
        }
        threads.shutdown();
    }

    private static long read(BatchClientFactory client, SegmentRange range) {
        long bytes = 0;
        try (SegmentIterator<byte[]> events = client.readSegment(range, new ByteArraySerializer())) {
            while (events.hasNext()) {
                bytes += events.next().length;
            }
        }
        return bytes;
    }
}
