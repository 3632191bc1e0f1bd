package io.millrace.spark;

import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;
import static org.apache.spark.sql.functions.expr;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.kit.Await;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.nio.file.Files;
import java.util.List;
import java.util.Set;
import org.apache.hadoop.fs.Path;
import org.apache.spark.TaskContext;
import org.apache.spark.api.java.function.FilterFunction;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.streaming.DataStreamWriter;
import org.apache.spark.sql.streaming.StreamingQuery;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

class SinkTest extends SparkTestBase {
  /** The sink's record of the second batch. */
  private static final String RECORD = "millrace/[^/]+/1";

  private final TestStream in = server.createStream(3);
  private final TestStream out = server.createStream(2);

  private void copyAvailable(String... options) throws Exception {
    run(copy(readStream(in), out, options));
  }

  /** Completes one batch, then runs a second one of three tasks into the crash that the test has set. */
  private void crashInSecondBatch() throws Exception {
    in.writeNumbered(30, 300);
    copyAvailable();
    in.writeNumbered(30, 300);
    assertFails(this::copyAvailable, CrashingFileSystem.MESSAGE);
  }

  private void restartAfterScales() throws Exception {
    in.scale(4);
    out.scale(3);
    in.writeNumbered(30, 300);
    copyAvailable();
    assertExactlyOnceInOrder(in.written(), out.read());
  }

  private void commitOneTransaction(Path record) {
    String id = out.openTransactions().get(0);
    server.request("POST", "/api/streams/" + out.name() + "/transactions/" + id + "/commit", null);
  }

  private void awaitNoTransactions() {
    Await.until("all transactions have ended", () -> out.openTransactions().isEmpty());
  }

  @Test
  @DisplayName("sink: the driver dies before it has recorded a batch")
  void beforeRecord() throws Exception {
    CrashingFileSystem.crashBefore(RECORD);
    crashInSecondBatch();
    assertEquals(300, out.read().size());
    restartAfterScales();
  }

  @Test
  @DisplayName("sink: the driver dies before the commits of a batch")
  void beforeCommits() throws Exception {
    CrashingFileSystem.crashAfter(RECORD, record -> {});
    crashInSecondBatch();
    assertEquals(300, out.read().size());
    restartAfterScales();
    awaitNoTransactions();
  }

  @Test
  @Tag("smoke")
  @DisplayName("sink: the driver dies between the commits of a batch")
  void betweenCommits() throws Exception {
    CrashingFileSystem.crashAfter(RECORD, this::commitOneTransaction);
    crashInSecondBatch();
    assertTrue(out.awaitEvents(301).size() < 600);
    restartAfterScales();
    awaitNoTransactions();
  }

  @Test
  @DisplayName("sink: the driver dies after the commits of a batch")
  void afterCommits() throws Exception {
    CrashingFileSystem.crashBefore("commits/1");
    crashInSecondBatch();
    assertEquals(600, out.read().size());
    restartAfterScales();
    awaitNoTransactions();
  }

  @Test
  @DisplayName("sink: a recorded transaction that has expired fails or is skipped, as configured")
  void expiredAfterRecord() throws Exception {
    CrashingFileSystem.crashAfter(RECORD, record -> {});
    crashInSecondBatch();
    String expired = out.openTransactions().get(0);
    out.abortTransaction(expired);
    assertFails(this::copyAvailable, out.name(), expired, "'on-expired-transaction'");
    copyAvailable("on-expired-transaction", "skip");
    List<String> events = out.read();
    assertTrue(events.size() > 300 && events.size() < 600);
    assertEquals(events.size(), Set.copyOf(events).size());
    awaitNoTransactions();
  }

  @Test
  @DisplayName("sink: a transaction that expires while other tasks run fails the batch, and a restart loses nothing")
  void expiredBeforeRecord() throws Exception {
    in.writeNumbered(30, 300);
    String name = out.name();
    Dataset<Row> rows = readStream(in).filter((FilterFunction<Row>) row -> {
      // The third task starts when one of the first two has prepared its transaction.
      if (TaskContext.getPartitionId() == 2 && row.getLong(2) == 0 && TaskContext.get().attemptNumber() == 0) {
        TestStream stream = TestServer.shared().stream(name);
        stream.openTransactions().forEach(stream::abortTransaction);
      }
      return true;
    });
    assertFails(() -> run(copy(rows, out)), name, "'transaction-lease'");
    assertEquals(List.of(), out.read());
    copyAvailable();
    assertExactlyOnceInOrder(in.written(), out.read());
  }

  @Test
  @DisplayName("sink: only the newest batch is recorded, and a new checkpoint is not a replay")
  void records() throws Exception {
    in.writeNumbered(30, 300);
    StreamingQuery query = run(copy(readStream(in, "maxBytesPerTrigger", "1k"), out));
    assertExactlyOnceInOrder(in.written(), out.read());
    assertEquals(List.of("4"), List.of(directory.resolve("millrace/" + query.id()).toFile().list()));

    copyAvailable("checkpointLocation", checkpoint() + "/new");
    assertEquals(600, out.read().size());

    for (String file : List.of("commits/4", "offsets/4", "commits/3")) Files.delete(directory.resolve(file));
    assertFails(this::copyAvailable, out.name(), "'checkpointLocation'");
    assertEquals(600, out.read().size());
  }

  @Test
  @DisplayName("sink: the output modes update and complete append their rows")
  void outputModes() throws Exception {
    in.writeNumbered(2, 10);
    Dataset<Row> counts = keyed(readStream(in)).groupBy("key").count().selectExpr("concat(key, ':', count) AS value");
    for (String mode : List.of("update", "complete"))
      run(copy(counts, out, "checkpointLocation", checkpoint() + "/" + mode).outputMode(mode));
    assertEquals(List.of("key-0:5", "key-0:5", "key-1:5", "key-1:5"), out.read().stream().sorted().toList());
  }

  /** The first attempts of the second task fail after some rows. */
  private static Dataset<Row> failing(Dataset<Row> rows, int attempts) {
    return rows.filter((FilterFunction<Row>) row -> {
      if (row.getString(0).equals("key-0:90") && TaskContext.get().attemptNumber() < attempts)
        throw new IllegalStateException("The task fails here");
      return true;
    });
  }

  private void save(Dataset<Row> rows, String... options) {
    rows.write().format("millrace").options(out.options(options)).mode("append").save();
  }

  @Test
  @DisplayName("sink: a batch query writes nothing if it fails, and each row once if a task is retried")
  void batch() {
    List<String> events = numbered(1000);
    assertFails(() -> save(failing(rows(events), 2)), "The task fails here");
    assertEquals(List.of(), out.read());
    save(failing(rows(events), 1));
    assertExactlyOnceInOrder(events, out.read());
    assertEquals(10, keyed(read(out)).select("key", "segment").distinct().count());
  }

  @Test
  @DisplayName("sink: at-least-once delivery writes batches and micro-batches, also without keys")
  void atLeastOnce() throws Exception {
    in.writeNumbered(30, 300);
    copyAvailable("delivery-guarantee", "at-least-once");
    assertExactlyOnceInOrder(in.written(), out.read());
    save(read(in), "delivery-guarantee", "at-least-once");
    assertEquals(600, out.read().size());
    assertFalse(Files.exists(directory.resolve("millrace")));
  }

  @Test
  @DisplayName("sink: errors name the stream and the column or option to change")
  void badInput() {
    String name = out.name();
    Dataset<Row> rows = rows(numbered(1));
    assertFails(() -> save(rows, "stream", "test/missing"), "test/missing", "'stream'");
    assertFails(() -> save(rows.drop("value")), name, "'value'");
    assertFails(() -> save(rows.withColumn("key", expr("1"))), name, "'key'");
    assertFails(() -> save(rows.withColumn("value", expr("string(null)"))), name, "null 'value'");
    assertFails(() -> rows.write().format("millrace").options(out.options()).mode("overwrite").save(), name);
    in.writeNumbered(1, 1);
    spark().conf().set("spark.sql.streaming.checkpointLocation", checkpoint());
    DataStreamWriter<Row> writer = readStream(in).writeStream().format("millrace").options(out.options());
    assertFails(() -> run(writer), name, "'checkpointLocation'");
    spark().conf().unset("spark.sql.streaming.checkpointLocation");
    out.seal();
    assertFails(() -> save(rows), name, "sealed");
  }

  @Test
  @DisplayName("security: over TLS, a user who may only write can use the sink, and a wrong password fails")
  void secure() throws Exception {
    try (TestServer secure = TestServer.startSecure()) {
      TestStream stream = secure.createStream(2);
      secure.addUser("till", "the password of till", "write", stream.name());
      in.writeNumbered(10, 100);
      assertFails(() -> run(copy(readStream(in), stream, "password", "wrong")), stream.name(), "'password'");
      assertFails(() -> values(read(stream, "password", "wrong")), stream.name(), "'password'");
      run(copy(readStream(in), stream, "username", "till", "password", "the password of till"));
      assertExactlyOnceInOrder(in.written(), values(read(stream)));
    }
  }
}
