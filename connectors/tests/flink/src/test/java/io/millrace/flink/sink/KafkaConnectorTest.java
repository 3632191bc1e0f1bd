package io.millrace.flink.sink;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.flink.Flink;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

/** Flink's own Kafka connector against the Kafka port. */
class KafkaConnectorTest {
  private final TestServer server = TestServer.shared();
  private final String bootstrap = server.kafkaBootstrap();
  private final String name = UUID.randomUUID().toString();
  private final String inputTopic = name + "-in";
  private final String outputTopic = name + "-out";
  private final TestStream input = server.stream("default/" + inputTopic);
  private final TestStream output = server.stream("default/" + outputTopic);
  private final Probe probe = new Probe();
  private Flink flink;
  private Admin admin;

  @BeforeEach
  void createTopics() throws Exception {
    flink = Flink.start(3);
    admin = Admin.create(Map.<String, Object>of("bootstrap.servers", bootstrap));
    admin.createTopics(List.of(new NewTopic(inputTopic, 3, (short) 1), new NewTopic(outputTopic, 2, (short) 1)))
        .all().get();
  }

  @AfterEach
  void stop() throws Exception {
    admin.close();
    flink.close();
  }

  @Test
  @DisplayName("kafka connector: exactly once through a task failure, a killed server and a restart from a checkpoint")
  void failures() throws Exception {
    JobClient job =
        start(2, Flink.config("execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION"));
    input.writeNumbered(20, 1000);
    output.awaitEvents(1000);
    probe.failDuring(() -> input.writeNumbered(20, 1000));
    output.awaitEvents(2000);
    input.writeNumbered(20, 1000);
    server.restart();
    output.awaitEvents(3000);
    input.writeNumbered(20, 1000);
    Jobs.cancel(job);

    String checkpoint = flink.cluster().getArchivedExecutionGraph(job.getJobID()).get()
        .getCheckpointStatsSnapshot().getHistory().getLatestCompletedCheckpoint().getExternalPath();
    start(3, Jobs.restoring(checkpoint));
    input.writeNumbered(20, 1000);
    assertCopied();
  }

  @Test
  @DisplayName("kafka connector: a restored job commits the transactions of the job that died")
  void resumedTransactions() throws Exception {
    JobClient job = start(2, Jobs.withoutPeriodicCheckpoints());
    input.writeNumbered(20, 1000);
    probe.awaitSeen(1000);
    String savepoint = Jobs.savepoint(job);
    input.writeNumbered(20, 1000);
    probe.awaitSeen(2000);
    Jobs.cancel(job);
    assertEquals(List.of(), output.read());

    start(1, Jobs.restoring(savepoint));
    assertCopied();
  }

  private JobClient start(int parallelism, Configuration configuration) throws Exception {
    KafkaSource<String> source = KafkaSource.<String>builder()
        .setBootstrapServers(bootstrap)
        .setTopics(inputTopic)
        .setGroupId(name)
        .setProperty("isolation.level", "read_committed")
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();
    KafkaRecordSerializationSchema<String> records = KafkaRecordSerializationSchema.<String>builder()
        .setTopic(outputTopic)
        .setKeySerializationSchema((String event) -> Numbered.key(event).getBytes(UTF_8))
        .setValueSerializationSchema(new SimpleStringSchema())
        .build();
    KafkaSink<String> sink = KafkaSink.<String>builder()
        .setBootstrapServers(bootstrap)
        .setRecordSerializer(records)
        .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
        .setTransactionalIdPrefix(name)
        .build();
    StreamExecutionEnvironment env = flink.env(parallelism, configuration);
    env.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("input")
        .keyBy(Numbered::key).map(probe).sinkTo(sink).uid("output");
    return env.executeAsync();
  }

  /** Judges the stream, the topic and the offsets of the source's group. */
  private void assertCopied() {
    List<String> expected = input.written();
    Await.until("the group has all offsets", () -> expected.size()
        == admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get().values().stream()
            .mapToLong(OffsetAndMetadata::offset).sum());
    Numbered.assertExactlyOnceInOrder(expected, output.awaitEvents(expected.size()));

    Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "isolation.level", "read_committed");
    try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
      List<TopicPartition> partitions = List.of(new TopicPartition(outputTopic, 0), new TopicPartition(outputTopic, 1));
      consumer.assign(partitions);
      consumer.seekToBeginning(partitions);
      List<String> values = new ArrayList<>();
      Await.until("the consumer has read the topic", () -> {
        consumer.poll(Duration.ofMillis(100)).forEach(record -> values.add(record.value()));
        return values.size() >= expected.size();
      });
      Numbered.assertExactlyOnceInOrder(expected, values);
    }
  }
}
