package millrace.interop;

import static millrace.interop.Workloads.did;
import static millrace.interop.Workloads.event;
import static millrace.interop.Workloads.start;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** {@code Routine BROKERS CA USER PASSWORD}: Kafka's Java client with its defaults, for {@code routine/run.ts}. */
public final class Routine {
    private static final int KEYS = 12;
    private static final Map<String, Object> LOGIN = new HashMap<>();

    public static void main(String[] args) {
        LOGIN.putAll(Map.of("bootstrap.servers", args[0], "security.protocol", "SASL_SSL", "ssl.truststore.type", "PEM",
                "ssl.truststore.location", args[1], "sasl.mechanism", "SCRAM-SHA-512", "sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"%s\" password=\"%s\";".formatted(args[2], args[3])));
        start("java-producer", Routine::produce);
        start("java-transactions", Routine::transact);
        start("java-consumer", (name, id) -> consume(name, "classic"));
        start("java-new-consumer", (name, id) -> consume(name, "consumer"));
    }

    private static void produce(String name, String id) throws Exception {
        try (var producer = producer(Map.of())) {
            var sent = new ArrayDeque<Future<?>>();
            for (long number = 1; ; number++) {
                for (var record : clicks(id, number)) {
                    sent.add(producer.send(record, (stored, error) -> {
                        if (error == null) {
                            did(name, record.value());
                        }
                    }));
                }
                while (!sent.isEmpty() && sent.peek().isDone()) {
                    sent.remove().get();
                }
                Thread.sleep(200);
            }
        }
    }

    private static void transact(String name, String id) throws Exception {
        try (var producer = producer(Map.of("transactional.id", name))) {
            producer.initTransactions();
            for (long number = 1; ; number++) {
                var records = clicks(id, number);
                producer.beginTransaction();
                records.forEach(producer::send);
                producer.commitTransaction();
                records.forEach(record -> did(name, record.value()));
                Thread.sleep(300);
            }
        }
    }

    private static void consume(String name, String protocol) {
        var settings = with(Map.of("group.id", name, "group.protocol", protocol, "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("clicks"));
            while (true) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> did(name, record.value()));
            }
        }
    }

    private static List<ProducerRecord<String, String>> clicks(String id, long number) {
        return IntStream.range(0, KEYS).mapToObj(n -> id + "-" + n).map(key -> new ProducerRecord<>("clicks", key, event(key, number))).toList();
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(with(settings), new StringSerializer(), new StringSerializer());
    }

    private static Map<String, Object> with(Map<String, Object> settings) {
        Map<String, Object> all = new HashMap<>(LOGIN);
        all.putAll(settings);
        return all;
    }
}
