package io.millrace.spark;

import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;
import static org.apache.spark.sql.functions.expr;

import io.millrace.kit.TestStream;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.spark.sql.DataFrameReader;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.streaming.DataStreamWriter;
import org.apache.spark.sql.streaming.StreamingQuery;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

/** Spark's own Kafka connector against the Kafka port. */
class KafkaConnectorTest extends SparkTestBase {
  private Map<String, String> options(String name, String value) {
    return Map.of("kafka.bootstrap.servers", server.kafkaBootstrap(), name, value);
  }

  private void createTopic(String topic) throws Exception {
    try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", server.kafkaBootstrap()))) {
      admin.createTopics(List.of(new NewTopic(topic, 3, (short) 1))).all().get();
    }
  }

  private void save(Dataset<Row> rows, String topic) {
    rows.coalesce(1).write().format("kafka").options(options("topic", topic)).save();
  }

  private DataFrameReader reader(String topic) {
    return spark().read().format("kafka").options(options("subscribe", topic));
  }

  @Test
  @DisplayName("kafka: batch queries write and read keys, headers and timestamps, and the topic is a stream")
  void batch() throws Exception {
    createTopic("batch");
    List<String> events = numbered(1000);
    save(rows(events).withColumn("headers", expr("array(struct('from' AS key, binary('spark') AS value))")), "batch");

    Dataset<Row> records = reader("batch").option("includeHeaders", true).option("minPartitions", 6).load();
    assertExactlyOnceInOrder(events, values(records
        .where("startswith(string(value), string(key)) AND string(headers[0].value) = 'spark'")
        .sort("partition", "offset")));
    assertExactlyOnceInOrder(events, values(read(server.stream("default/batch"))));

    long last = records.selectExpr("max(unix_millis(timestamp))").first().getLong(0);
    List<String> later = numbered(1100).subList(1000, 1100);
    save(rows(later), "batch");
    assertExactlyOnceInOrder(later, values(reader("batch")
        .option("startingTimestamp", last + 1)
        .option("startingOffsetsByTimestampStrategy", "latest")
        .load()));
  }

  @Test
  @DisplayName("kafka: a streaming query copies a topic, resumes from its checkpoint, and sees events of other clients")
  void streaming() throws Exception {
    createTopic("copy");
    TestStream in = server.createStream("default/source", "{\"scaling\":{\"segments\":2}}");
    DataStreamWriter<Row> copy = keyed(spark().readStream().format("kafka").options(options("subscribe", "source"))
        .option("startingOffsets", "earliest").option("maxOffsetsPerTrigger", 200).load())
        .select("key", "value")
        .writeStream().format("kafka").options(options("topic", "copy")).option("checkpointLocation", checkpoint());

    in.writeNumbered(10, 500);
    StreamingQuery query = copy.start();
    TestStream out = server.stream("default/copy");
    out.awaitEvents(500);
    in.scale(4);
    in.writeNumbered(10, 300);
    out.awaitEvents(800);
    query.processAllAvailable();
    query.stop();

    List<String> expected = new ArrayList<>(in.written());
    List<String> produced = List.of("other:0", "other:1");
    save(rows(produced), "source");
    expected.addAll(produced);
    run(copy);
    assertExactlyOnceInOrder(expected, values(reader("copy").load()));
  }
}
