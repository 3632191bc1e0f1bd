package millrace.interop;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * {@code Pipeline BROKERS RUN PARTITIONS INPUT OUTPUT...}: writes records to INPUT, and copies each to the same partition of every OUTPUT, in
 * transactions that also have the group's offsets. The key of a copy is "RUN TRANSACTION SIZE". Every fourth transaction is aborted.
 *
 * <p>The program fences its predecessor, reports the group's positions, and starts when it has read a line. It prints "acked TOPIC VALUE" for
 * each acknowledged input and committed output. When the standard input ends, it copies the rest and exits.
 */
public final class Pipeline {
    private static final String NAME = "pipeline";
    private static final long PAUSE_MS = 10;
    /** All nodes are down for a whole backup, which can outlast the default timeouts on a busy machine. */
    private static final int TIMEOUT_MS = 300_000;
    private static volatile boolean isStopping;

    private Pipeline() {
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        String brokers = args[0];
        String run = args[1];
        List<TopicPartition> input = IntStream.range(0, Integer.parseInt(args[2])).mapToObj(n -> new TopicPartition(args[3], n)).toList();
        List<String> outputs = List.of(args).subList(4, args.length);
        var producer = producer(Map.of("bootstrap.servers", brokers, "transactional.id", NAME));
        var consumer = new KafkaConsumer<>(Map.<String, Object>of("bootstrap.servers", brokers, "group.id", NAME, "group.instance.id", NAME,
                "isolation.level", "read_committed", "enable.auto.commit", false, "auto.offset.reset", "earliest"),
                new StringDeserializer(), new StringDeserializer());
        producer.initTransactions();
        System.out.println("{\"event\":\"fenced\",\"positions\":" + positions(consumer, input) + "}");
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in));
        in.readLine();
        new Thread(() -> {
            in.lines().forEach(line -> { });
            isStopping = true;
        }).start();
        Thread feeder = new Thread(() -> feed(brokers, run, input));
        feeder.start();

        consumer.subscribe(List.of(args[3]));
        for (int transaction = 1; feeder.isAlive() || !isAtEnd(consumer, input); ) {
            ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(100));
            if (records.isEmpty()) {
                continue;
            }
            producer.beginTransaction();
            String key = run + " " + transaction + " " + records.count();
            for (ConsumerRecord<String, String> record : records) {
                outputs.forEach(topic -> producer.send(new ProducerRecord<>(topic, record.partition(), key, record.value())));
            }
            boolean commits = transaction++ % 4 != 0;
            try {
                producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            } catch (CommitFailedException rebalanced) {
                commits = false;
            }
            producer.flush();
            if (commits) {
                producer.commitTransaction();
                records.forEach(record -> outputs.forEach(topic -> System.out.println("acked " + topic + " " + record.value())));
            } else {
                producer.abortTransaction();
                records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).get(0).offset()));
            }
        }
        System.exit(0);
    }

    private static void feed(String brokers, String run, List<TopicPartition> input) {
        try (var producer = producer(Map.of("bootstrap.servers", brokers))) {
            for (int n = 0; !isStopping; n++) {
                TopicPartition to = input.get(n % input.size());
                String value = run + "-" + n;
                producer.send(new ProducerRecord<>(to.topic(), to.partition(), null, value), (stored, error) -> {
                    if (error != null) {
                        fail(error);
                    }
                    System.out.println("acked " + to.topic() + " " + value);
                });
                Thread.sleep(PAUSE_MS);
            }
        } catch (InterruptedException e) {
            fail(e);
        }
    }

    private static List<Long> positions(KafkaConsumer<String, String> consumer, List<TopicPartition> input) {
        var committed = consumer.committed(new HashSet<>(input));
        return input.stream().map(committed::get).map(position -> position == null ? 0 : position.offset()).toList();
    }

    private static boolean isAtEnd(KafkaConsumer<String, String> consumer, List<TopicPartition> input) {
        return positions(consumer, input).equals(input.stream().map(consumer.endOffsets(input)::get).toList());
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        Map<String, Object> config = new HashMap<>(settings);
        List.of("max.block.ms", "delivery.timeout.ms", "transaction.timeout.ms").forEach(name -> config.put(name, TIMEOUT_MS));
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
