package millrace.bench;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import org.apache.kafka.tools.ProducerPerformance;

/**
 * Runs Kafka's load generator with several producers in one process, and prints the same events as {@code client.ts}.
 *
 * <p>The generator writes a number of records, not for a time. So the load runs in rounds, each with as many records as would fill the time
 * at the rate of the last round, until one takes about that long. Few records do not show the rate, since they wait more than they work.
 *
 * <p>Arguments: producers, milliseconds to warm up, milliseconds to measure, bytes per record, and the arguments of each producer.
 */
public final class KafkaLoad {
    private static final double WARMUP_MS_MIN = 1000;
    /** The line in which a producer reports its whole run. */
    private static final Pattern TOTAL = Pattern.compile(
            "(\\d+) records sent, ([\\d.]+) records/sec .* ([\\d.]+) ms max latency, (\\d+) ms 50th, (\\d+) ms 95th, (\\d+) ms 99th, (\\d+) ms 99.9th");

    private final int producers;
    private final List<String> args;

    private KafkaLoad(int producers, List<String> args) {
        this.producers = producers;
        this.args = args;
    }

    public static void main(String[] args) throws Exception {
        // The generator prints numbers as the locale wants them, and they are read below.
        Locale.setDefault(Locale.ROOT);
        KafkaLoad load = new KafkaLoad(Integer.parseInt(args[0]), List.of(args).subList(4, args.length));
        double warmupMs = Math.max(Double.parseDouble(args[1]), WARMUP_MS_MIN);
        double measureMs = Double.parseDouble(args[2]);
        int recordBytes = Integer.parseInt(args[3]);
        Round round = load.fill(warmupMs, load.run(1));
        System.out.println("{\"event\":\"measuring\"}");
        round = load.fill(measureMs, round);
        System.out.println("{\"event\":\"measured\"}");
        System.out.println(round.result(recordBytes));
    }

    private Round fill(double ms, Round last) throws Exception {
        Round round = last;
        do {
            round = run(round.recordsIn(ms));
        } while (round.ms < ms / 2);
        return round;
    }

    /** Writes this many records with each producer. Returns when all are acknowledged. */
    private Round run(long records) throws Exception {
        List<String> all = new ArrayList<>(args);
        Collections.addAll(all, "--num-records", Long.toString(records));
        Callable<Void> producer = () -> {
            ProducerPerformance.main(all.toArray(new String[0]));
            return null;
        };
        ByteArrayOutputStream printed = new ByteArrayOutputStream();
        PrintStream standard = System.out;
        System.setOut(new PrintStream(printed, true, StandardCharsets.UTF_8));
        ExecutorService threads = Executors.newFixedThreadPool(producers);
        try {
            for (Future<Void> ended : threads.invokeAll(Collections.nCopies(producers, producer))) {
                ended.get();
            }
        } finally {
            threads.shutdown();
            System.setOut(standard);
        }
        return new Round(records, TOTAL.matcher(printed.toString(StandardCharsets.UTF_8)).results().toList(), producers);
    }

    /** What the producers reported. Their times are those of the slowest one, so that no figure is better than it was. */
    private static final class Round {
        final double ms;
        private final long records;
        private final int producers;
        private final List<MatchResult> totals;

        Round(long records, List<MatchResult> totals, int producers) {
            this.records = records;
            this.producers = producers;
            this.totals = totals;
            long acknowledged = totals.stream().mapToLong(total -> Long.parseLong(total.group(1))).sum();
            if (acknowledged != records * producers) {
                throw new IllegalStateException("Of " + records * producers + " records " + acknowledged + " were acknowledged");
            }
            double slowest = totals.stream().mapToDouble(total -> Double.parseDouble(total.group(2))).min().orElseThrow();
            ms = records / slowest * 1000;
        }

        /** The number of records that each producer writes in a time. */
        long recordsIn(double time) {
            return Math.max(1, Math.round(records / ms * time));
        }

        String result(int recordBytes) {
            long events = records * producers;
            double rate = events / ms * 1000;
            return String.format(
                    "{\"event\":\"result\",\"events\":%d,\"seconds\":%.3f,\"eventsPerSecond\":%.1f,\"megabytesPerSecond\":%.3f,"
                            + "\"ackMs\":{\"count\":%d,\"max\":%.0f,\"p50\":%.0f,\"p95\":%.0f,\"p99\":%.0f,\"p999\":%.0f},"
                            + "\"acknowledged\":%s}",
                    events, ms / 1000, rate, rate * recordBytes / 1e6, events, latency(3), latency(4), latency(5), latency(6),
                    latency(7), Collections.nCopies(producers, records));
        }

        private double latency(int group) {
            return totals.stream().mapToDouble(total -> Double.parseDouble(total.group(group))).max().orElseThrow();
        }
    }
}
