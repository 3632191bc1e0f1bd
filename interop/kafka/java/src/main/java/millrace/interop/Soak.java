package millrace.interop;

import static millrace.interop.Workloads.did;
import static millrace.interop.Workloads.event;
import static millrace.interop.Workloads.start;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.errors.GroupNotEmptyException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** {@code Soak BROKERS CA USER PASSWORD}: Kafka's workloads in the soak. {@code soak/client.ts} describes the output. */
public final class Soak {
    private static final int KEYS = 8;
    /** Enough for each partition to have keys that a split can separate. */
    private static final int VIEW_KEYS = 64;
    private static final int IN_FLIGHT_MAX = 100;
    /** A fault can outlast the default timeouts. */
    private static final int TIMEOUT_MS = 180_000;
    private static final Duration POLL = Duration.ofSeconds(1);
    private static final Map<String, Object> COMMON = new HashMap<>();

    public static void main(String[] args) throws Exception {
        COMMON.putAll(Map.of("bootstrap.servers", args[0], "security.protocol", "SASL_SSL", "ssl.truststore.type", "PEM",
                "ssl.truststore.location", args[1], "sasl.mechanism", "SCRAM-SHA-512", "sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";".formatted(args[2], args[3])));
        List.of("max.block.ms", "delivery.timeout.ms", "transaction.timeout.ms", "default.api.timeout.ms").forEach(name -> COMMON.put(name, TIMEOUT_MS));
        try (var admin = Admin.create(COMMON)) {
            // By default, compaction waits for a week and keeps tombstones for a day.
            // A scan may miss a key if it outlasts the lag. scan() in soak/workloads.ts judges only shorter ones.
            var changes = Map.of("segment.ms", "60000", "delete.retention.ms", "60000", "min.compaction.lag.ms", "210000").entrySet().stream()
                    .map(one -> new AlterConfigOp(new ConfigEntry(one.getKey(), one.getValue()), AlterConfigOp.OpType.SET)).toList();
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, "prices"), changes)).all().get();
        }
        start("kafka-producer", (name, id) -> produce(name, id, "clicks", () -> 1000));
        start("kafka-transactions", (name, id) -> transact(name, id, "clicks"));
        start("kafka-consumer", (name, id) -> consume(name, id, "clicks"));
        long startMs = System.currentTimeMillis();
        start("view-producer", (name, id) -> produce(name, id, "views", () -> (System.currentTimeMillis() - startMs) / 60_000 % 15 < 3 ? 1000 : 15_000));
        start("view-transactions", (name, id) -> transact(name, id, "views"));
        start("view-consumer", (name, id) -> consume(name, id, "views"));
        start("share-consumer", Soak::share);
        start("kafka-churn", Soak::churn);
    }

    private static void produce(String name, String id, String topic, LongSupplier pauseMs) throws Exception {
        try (var producer = producer(Map.of("compression.type", "lz4"))) {
            var recent = new ArrayDeque<Future<?>>();
            for (long number = 1; ; number++) {
                for (var record : records(topic, id, number, topic.equals("views") ? VIEW_KEYS : KEYS)) {
                    recent.add(producer.send(record, (stored, error) -> {
                        if (error == null) {
                            did(name, record.value());
                        }
                    }));
                    if (recent.size() > IN_FLIGHT_MAX) {
                        recent.remove().get();
                    }
                }
                Thread.sleep(pauseMs.getAsLong());
            }
        }
    }

    private static void transact(String name, String id, String topic) throws Exception {
        try (var producer = producer(Map.of("transactional.id", name))) {
            producer.initTransactions();
            for (long number = 1; ; number++) {
                if (number % 4 == 0) {
                    producer.beginTransaction();
                    records(topic, id, 0, KEYS).forEach(producer::send);
                    producer.flush();
                    producer.abortTransaction();
                }
                var records = records(topic, id, number, KEYS);
                producer.beginTransaction();
                records.forEach(producer::send);
                producer.commitTransaction();
                records.forEach(record -> did(name, record.value()));
                Thread.sleep(10_000);
            }
        }
    }

    /** It keeps its positions through a rebalance, so a repeated record is one that was stored twice. */
    private static void consume(String name, String id, String topic) {
        Map<TopicPartition, Long> positions = new HashMap<>();
        try (var consumer = consumer(id, "consumer")) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                @Override
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    partitions.stream().filter(positions::containsKey).forEach(one -> consumer.seek(one, positions.get(one)));
                }

                @Override
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                }
            });
            while (true) {
                for (var record : consumer.poll(POLL)) {
                    positions.put(new TopicPartition(record.topic(), record.partition()), record.offset() + 1);
                    did(name, record.value());
                }
            }
        }
    }

    private static void share(String name, String id) {
        var settings = with(Map.of("group.id", "shared", "share.acknowledgement.mode", "explicit"));
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("jobs"));
            while (true) {
                for (var record : consumer.poll(POLL)) {
                    boolean fails = record.offset() % 7 == 0 && record.deliveryCount().orElseThrow() == 1;
                    if (!fails) {
                        did(name, record.value());
                    }
                    consumer.acknowledge(record, fails ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                }
            }
        }
    }

    /** Each round has new connections, a new topic and a new group. */
    private static void churn(String name, String id) throws Exception {
        for (int round = 1; ; round++) {
            String topic = id + "-" + round;
            try (var admin = Admin.create(COMMON)) {
                await(() -> admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all(), TopicExistsException.class);
                try (var producer = producer(Map.of()); var consumer = consumer(topic, "classic")) {
                    producer.send(new ProducerRecord<>(topic, topic)).get();
                    consumer.subscribe(List.of(topic));
                    if (consumer.poll(Duration.ofMillis(TIMEOUT_MS)).count() != 1) {
                        throw new IllegalStateException(topic + " should have one record");
                    }
                }
                await(() -> admin.deleteConsumerGroups(List.of(topic)).all(), GroupIdNotFoundException.class, GroupNotEmptyException.class);
                await(() -> admin.deleteTopics(List.of(topic)).all(), UnknownTopicOrPartitionException.class);
            }
            did(name, "");
            Thread.sleep(30_000);
        }
    }

    /** After a fault, a request may be repeated, and a member may have failed to leave. */
    private static void await(Supplier<Future<?>> call, Class<?>... harmless) throws Exception {
        while (true) {
            try {
                call.get().get();
                return;
            } catch (ExecutionException e) {
                if (List.of(harmless).contains(e.getCause().getClass())) {
                    return;
                }
                if (!(e.getCause() instanceof RetriableException)) {
                    throw e;
                }
                Thread.sleep(1000);
            }
        }
    }

    private static List<ProducerRecord<String, String>> records(String topic, String id, long number, int keys) {
        return IntStream.range(0, keys).mapToObj(n -> id + "-" + n).map(key -> new ProducerRecord<>(topic, key, event(key, number))).toList();
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(with(settings), new StringSerializer(), new StringSerializer());
    }

    private static KafkaConsumer<String, String> consumer(String group, String protocol) {
        var settings = with(Map.of("group.id", group, "group.protocol", protocol, "isolation.level", "read_committed", "auto.offset.reset", "earliest"));
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    private static Map<String, Object> with(Map<String, Object> settings) {
        Map<String, Object> all = new HashMap<>(COMMON);
        all.putAll(settings);
        return all;
    }
}
