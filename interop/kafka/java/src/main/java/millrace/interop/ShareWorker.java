package millrace.interop;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** {@code ShareWorker BROKERS}: a worker as {@code queues/workers.ts} describes it. */
public final class ShareWorker {
    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", args[0],
                "group.id", "work",
                "share.acknowledgement.mode", "explicit",
                "max.poll.records", 10);
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("jobs"));
            while (true) {
                var records = consumer.poll(Duration.ofSeconds(1));
                records.forEach(record -> report("received", record));
                Thread.sleep(20);
                List<ConsumerRecord<String, String>> accepted = new ArrayList<>();
                for (var record : records) {
                    boolean fails = Integer.parseInt(record.value()) % 7 == 0 && record.deliveryCount().orElseThrow() == 1;
                    if (!fails) {
                        report("acked", record);
                        accepted.add(record);
                    }
                    consumer.acknowledge(record, fails ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT);
                }
                consumer.commitSync().forEach((partition, error) -> accepted.stream()
                        .filter(record -> error.isEmpty() && record.partition() == partition.partition())
                        .forEach(record -> report("confirmed", record)));
            }
        }
    }

    private static void report(String what, ConsumerRecord<String, String> record) {
        System.out.println(what + " " + record.value() + " " + record.deliveryCount().orElseThrow() + " " + System.currentTimeMillis());
    }
}
