package io.millrace.spark;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.apache.spark.sql.functions.expr;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.TimeoutException;
import java.util.stream.IntStream;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Encoders;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.DataStreamWriter;
import org.apache.spark.sql.streaming.StreamingQuery;
import org.apache.spark.sql.streaming.Trigger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** A local Spark and a server that all tests share, and a checkpoint directory for each test. */
abstract class SparkTestBase {
  final TestServer server = TestServer.shared();
  @TempDir Path directory;

  static SparkSession.Builder session() {
    return SparkSession.builder()
        .config("spark.ui.enabled", false)
        .config("spark.sql.warehouse.dir", "target/warehouse")
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.sql.shuffle.partitions", 2)
        .config("spark.hadoop.fs.crash.impl", CrashingFileSystem.class.getName());
  }

  /** Runs each task up to twice. */
  static SparkSession spark() {
    return session().master("local[2,2]").getOrCreate();
  }

  @AfterEach
  void stopQueries() throws TimeoutException {
    CrashingFileSystem.disarm();
    if (SparkSession.getDefaultSession().isEmpty()) return;
    for (StreamingQuery query : spark().streams().active()) query.stop();
  }

  String checkpoint() {
    return "crash://" + directory;
  }

  static Dataset<Row> read(TestStream stream, String... options) {
    return spark().read().format("millrace").options(stream.options(options)).load();
  }

  static Dataset<Row> readStream(TestStream stream, String... options) {
    return spark().readStream().format("millrace").options(stream.options(options)).load();
  }

  static List<String> values(Dataset<Row> rows) {
    return rows.select("value").collectAsList().stream().map(row -> new String((byte[]) row.get(0), UTF_8)).toList();
  }

  /** Adds the key of {@link Numbered} events. */
  static Dataset<Row> keyed(Dataset<Row> rows) {
    return rows.withColumn("key", expr("substring_index(string(value), ':', 1)"));
  }

  static List<String> numbered(int count) {
    return IntStream.range(0, count).mapToObj(i -> Numbered.event("key-" + i % 10, i / 10)).toList();
  }

  static Dataset<Row> rows(List<String> events) {
    return keyed(spark().createDataset(events, Encoders.STRING()).toDF());
  }

  DataStreamWriter<Row> copy(Dataset<Row> rows, TestStream to, String... options) {
    return keyed(rows).writeStream().format("millrace")
        .option("checkpointLocation", checkpoint())
        .options(to.options(options));
  }

  /** Processes what is available, and stops. */
  static StreamingQuery run(DataStreamWriter<Row> writer) throws Exception {
    StreamingQuery query = writer.trigger(Trigger.AvailableNow()).start();
    assertTrue(query.awaitTermination(180_000), "The query did not finish");
    return query;
  }

  /** The action fails, and one message in the chain of causes contains all the parts. */
  static void assertFails(Executable action, String... parts) {
    Throwable thrown = assertThrows(Exception.class, action);
    for (Throwable error = thrown; error != null; error = error.getCause())
      if (Arrays.stream(parts).allMatch(String.valueOf(error.getMessage())::contains)) return;
    throw new AssertionError("No message contains " + List.of(parts), thrown);
  }
}
