package millrace.interop;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.GroupListing;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's Java client, driven by the commands in {@code clients.ts}. Strings are Latin-1, so they can hold any bytes. */
public final class KafkaPeer {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);

    private record Producer(KafkaProducer<byte[], byte[]> client, List<Future<RecordMetadata>> sent) { }

    private record Consumer(KafkaConsumer<byte[], byte[]> client, Thread thread) { }

    private final Map<String, Object> settings = new HashMap<>();
    private final Map<String, Producer> producers = new HashMap<>();
    private final Map<String, Consumer> consumers = new HashMap<>();
    private Admin admin;

    public static void main(String[] args) throws Exception {
        KafkaPeer peer = new KafkaPeer();
        peer.settings.put("bootstrap.servers", args[0]);
        JSON.readTree(args[1]).properties().forEach(one -> peer.settings.put(one.getKey(), one.getValue().asText()));
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            String[] words = line.split(" ", 2);
            try {
                OUT.println(JSON.writeValueAsString(peer.run(words[0], JSON.readTree(words[1]))) + "\nok");
            } catch (Exception e) {
                OUT.println("failed " + (e + ", caused by " + e.getCause()).replace('\n', ' '));
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private Object run(String command, JsonNode given) throws Exception {
        String name = given.path("name").asText();
        String topic = given.path("topic").asText();
        TopicPartition first = new TopicPartition(topic, 0);
        Producer producer = producers.get(name);
        switch (command) {
            case "producer" -> producers.put(name, producer(given));
            case "send" -> given.get("records").forEach(one -> producer.sent.add(producer.client.send(recordOf(topic, one))));
            case "flush" -> {
                try {
                    List<Long> offsets = new ArrayList<>();
                    for (Future<RecordMetadata> sent : producer.sent) {
                        offsets.add(sent.get().hasOffset() ? sent.get().offset() : null);
                    }
                    return offsets;
                } finally {
                    producer.sent.clear();
                }
            }
            case "outcomes" -> {
                producer.client.flush();
                List<String> errors = new ArrayList<>();
                for (Future<RecordMetadata> sent : producer.sent) {
                    try {
                        sent.get();
                        errors.add("");
                    } catch (ExecutionException e) {
                        errors.add(e.getCause().toString());
                    }
                }
                producer.sent.clear();
                return errors;
            }
            case "begin" -> producer.client.beginTransaction();
            case "offset" -> {
                try (KafkaConsumer<byte[], byte[]> consumer = consumer(given)) {
                    producer.client.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(given.get("offset").asLong())),
                            consumer.groupMetadata());
                }
            }
            case "commit" -> producer.client.commitTransaction();
            case "abort" -> producer.client.abortTransaction();
            case "consumer" -> {
                KafkaConsumer<byte[], byte[]> consumer = consumer(given);
                consumers.put(name, new Consumer(consumer, new Thread(() -> consume(name, consumer, first, given))));
                consumers.get(name).thread.start();
            }
            case "close" -> {
                consumers.get(name).client.wakeup();
                consumers.remove(name).thread.join();
            }
            case "tool" -> {
                return Tools.run(given.get("main").asText(), JSON.treeToValue(given.get("args"), String[].class), given.path("input").asText());
            }
            default -> {
                return administer(command, first, given);
            }
        }
        return null;
    }

    private Object administer(String command, TopicPartition first, JsonNode given) throws Exception {
        admin = admin == null ? Admin.create(settings) : admin;
        String topic = first.topic();
        int partitions = given.path("partitions").asInt();
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        return switch (command) {
            case "time" -> admin.listOffsets(Map.of(first, OffsetSpec.forTimestamp(given.get("timestamp").asLong())))
                    .partitionResult(first).get().offset();
            case "create" -> admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1)
                    .configs(Map.of("retention.ms", given.get("retention").asText())))).all().get();
            case "grow" -> admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(partitions))).all().get();
            case "describe" -> Map.of(
                    "partitions", admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions().size(),
                    "retention", admin.describeConfigs(List.of(resource)).all().get().get(resource).get("retention.ms").value());
            case "delete" -> admin.deleteTopics(List.of(topic)).all().get();
            case "deleteById" -> {
                Uuid id = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).topicId();
                TopicCollection ids = TopicCollection.ofTopicIds(List.of(id));
                String described = admin.describeTopics(ids).allTopicIds().get().get(id).name();
                admin.deleteTopics(ids).all().get();
                yield described;
            }
            case "topics" -> admin.listTopics().names().get();
            case "groups" -> admin.listGroups().all().get().stream().map(GroupListing::groupId).toList();
            default -> throw new IllegalArgumentException("no such command: " + command);
        };
    }

    private Producer producer(JsonNode given) {
        Map<String, Object> config = new HashMap<>(settings);
        config.put("compression.type", given.path("codec").asText("none"));
        config.put("transactional.id", given.path("transactionalId").textValue());
        config.values().removeIf(value -> value == null);
        KafkaProducer<byte[], byte[]> client = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        if (given.has("transactionalId")) {
            client.initTransactions();
        }
        return new Producer(client, new ArrayList<>());
    }

    private KafkaConsumer<byte[], byte[]> consumer(JsonNode given) {
        Map<String, Object> config = new HashMap<>(settings);
        config.put("group.id", given.get("group").asText());
        config.put("group.protocol", given.path("protocol").asText("classic"));
        config.put("group.instance.id", given.path("instance").textValue());
        config.put("heartbeat.interval.ms", config.get("group.protocol").equals("classic") ? 500 : null);
        config.put("isolation.level", given.path("uncommitted").asBoolean() ? "read_uncommitted" : "read_committed");
        config.put("auto.offset.reset", "earliest");
        config.put("auto.commit.interval.ms", 500);
        config.values().removeIf(value -> value == null);
        return new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private static void consume(String name, KafkaConsumer<byte[], byte[]> consumer, TopicPartition first, JsonNode given) {
        try (consumer) {
            if (given.has("offset")) {
                consumer.assign(List.of(first));
                consumer.seek(first, given.get("offset").asLong());
            } else if (given.path("isPattern").asBoolean()) {
                consumer.subscribe(new SubscriptionPattern(first.topic()));
            } else {
                consumer.subscribe(List.of(first.topic()), new ConsumerRebalanceListener() {
                    @Override
                    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                        report(name, "rebalanced", true);
                    }

                    @Override
                    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    }
                });
            }
            while (true) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> report(name, "record", jsonOf(record)));
            }
        } catch (WakeupException closed) {
            // The command close has ended the loop.
        } catch (RuntimeException e) {
            report(name, "error", e.toString());
        }
    }

    private static void report(String name, String field, Object value) {
        OUT.println("event " + JSON.valueToTree(Map.of("name", name, field, value)));
    }

    private static ProducerRecord<byte[], byte[]> recordOf(String topic, JsonNode json) {
        int partition = json.get("partition").asInt();
        ProducerRecord<byte[], byte[]> record = new ProducerRecord<>(topic, partition < 0 ? null : partition, json.get("timestamp").asLong(),
                bytesOf(json.get("key")), bytesOf(json.get("value")));
        json.get("headers").properties().forEach(header -> record.headers().add(header.getKey(), bytesOf(header.getValue())));
        return record;
    }

    private static ObjectNode jsonOf(ConsumerRecord<byte[], byte[]> record) {
        ObjectNode json = JSON.createObjectNode().put("partition", record.partition()).put("offset", record.offset())
                .put("timestamp", record.timestamp()).put("key", textOf(record.key())).put("value", textOf(record.value()));
        ObjectNode headers = json.putObject("headers");
        record.headers().forEach(header -> headers.put(header.key(), textOf(header.value())));
        return json;
    }

    private static byte[] bytesOf(JsonNode text) {
        return text.isNull() ? null : text.asText().getBytes(ISO_8859_1);
    }

    private static String textOf(byte[] bytes) {
        return bytes == null ? null : new String(bytes, ISO_8859_1);
    }
}
