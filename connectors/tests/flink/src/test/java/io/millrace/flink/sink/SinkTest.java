package io.millrace.flink.sink;

import static org.apache.flink.connector.base.DeliveryGuarantee.AT_LEAST_ONCE;
import static org.apache.flink.connector.base.DeliveryGuarantee.EXACTLY_ONCE;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.flink.Flink;
import io.millrace.flink.MillraceSink;
import io.millrace.flink.MillraceSource;
import io.millrace.flink.examples.CopyOrders;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Each job copies one stream to another through {@code keyBy}, and ends when its input is sealed. */
class SinkTest {
  private static final int KEYS = 20;

  private final TestServer server = TestServer.shared();
  private final TestStream input = server.createStream(1);
  private final TestStream output = server.createStream(1);
  private final Probe probe = new Probe();
  private Flink flink;

  @BeforeEach
  void startFlink() throws Exception {
    flink = Flink.start(3);
  }

  @AfterEach
  void stopFlink() throws Exception {
    flink.close();
  }

  @Test
  @Tag("smoke")
  @DisplayName("sink: exactly once and in order while both streams scale, tasks fail and the server is killed")
  void exactlyOnce() throws Exception {
    copyThroughFailures(EXACTLY_ONCE);
    Numbered.assertExactlyOnceInOrder(input.written(), output.read());
  }

  @Test
  @DisplayName("sink: at least once while both streams scale, tasks fail and the server is killed")
  void atLeastOnce() throws Exception {
    copyThroughFailures(AT_LEAST_ONCE);
    Numbered.assertAtLeastOnce(input.written(), output.read());
  }

  @Test
  @DisplayName("sink: a job that died before its commits makes them once and in order, at another parallelism")
  void commitsAfterRestart() throws Exception {
    String savepoint = dieBeforeCommits();
    output.scale(3);
    JobClient job = start(3, Jobs.restoring(savepoint), EXACTLY_ONCE, output.options());
    Numbered.assertExactlyOnceInOrder(input.written(), output.awaitEvents(1000));
    Jobs.cancel(job);

    // This job finds the same transactions committed, and appends to each key from another subtask.
    input.writeNumbered(KEYS, 500);
    finish(start(1, Jobs.restoring(savepoint), EXACTLY_ONCE, output.options()));
    Numbered.assertExactlyOnceInOrder(input.written(), output.read());
  }

  @Test
  @DisplayName("sink: a restored job commits to the old stream, although it now writes at least once to a new one")
  void changedSink() throws Exception {
    String savepoint = dieBeforeCommits();
    List<String> before = input.written();
    List<String> after = input.writeNumbered(KEYS, 500);
    TestStream other = server.createStream(1);
    finish(start(3, Jobs.restoring(savepoint), AT_LEAST_ONCE, other.options()));
    Numbered.assertExactlyOnceInOrder(before, output.read());
    Numbered.assertExactlyOnceInOrder(after, other.read());
  }

  @Test
  @DisplayName("sink: after the lease a restored job fails and names the transaction, unless it may skip it")
  void expiredTransaction() throws Exception {
    JobClient job =
        start(1, Jobs.withoutPeriodicCheckpoints(), EXACTLY_ONCE, output.options("transaction-lease", "10s"));
    input.writeNumbered(KEYS, 500);
    probe.awaitSeen(500);
    String savepoint = Jobs.savepoint(job);
    String id = output.openTransactions().get(0);
    Jobs.cancel(job);
    Await.until("the lease has ended", () -> output.openTransactions().isEmpty());

    List<String> later = input.writeNumbered(KEYS, 500);
    assertThatThrownBy(() -> finish(start(1, Jobs.restoring(savepoint), EXACTLY_ONCE, output.options())))
        .hasStackTraceContaining(id)
        .hasStackTraceContaining(output.name())
        .hasStackTraceContaining("on-expired-transaction");
    assertEquals(List.of(), output.read());

    awaitEnd(start(1, Jobs.restoring(savepoint), EXACTLY_ONCE, output.options("on-expired-transaction", "skip")));
    Numbered.assertExactlyOnceInOrder(later, output.read());
  }

  @Test
  @DisplayName("sink: a cancelled job aborts the transactions that no checkpoint holds")
  void abortsOnCancel() throws Exception {
    JobClient job = start(2, Jobs.withoutPeriodicCheckpoints(), EXACTLY_ONCE, output.options());
    input.writeNumbered(KEYS, 500);
    probe.awaitSeen(500);
    assertEquals(2, output.openTransactions().size());
    Jobs.cancel(job);
    Await.until("the transactions are aborted", () -> output.openTransactions().isEmpty());
    assertEquals(List.of(), output.read());
  }

  @Test
  @DisplayName("sink: a missing stream fails the job before its first record")
  void missingStream() {
    Configuration once = Flink.config("restart-strategy.type", "none");
    assertThatThrownBy(() -> awaitEnd(start(1, once, EXACTLY_ONCE, server.stream("test/missing").options())))
        .hasStackTraceContaining("test/missing");
  }

  @Test
  @DisplayName("sink: the guide's example copies a stream")
  void example() throws Exception {
    input.writeNumbered(KEYS, 500);
    input.seal();
    CopyOrders.main(new String[] {server.uri(), input.name(), output.name()});
    Numbered.assertExactlyOnceInOrder(input.written(), output.read());
  }

  /** Most steps do not wait for the job, so they meet events in flight and open transactions. */
  private void copyThroughFailures(DeliveryGuarantee guarantee) throws Exception {
    JobClient job = start(2, new Configuration(), guarantee, output.options());
    input.writeNumbered(KEYS, 1000);
    output.awaitEvents(1);
    input.scale(3);
    input.writeNumbered(KEYS, 1000);
    output.scale(4);
    probe.failDuring(() -> input.writeNumbered(KEYS, 1000));
    input.scale(2);
    input.writeNumbered(KEYS, 1000);
    output.awaitEvents(3000);
    input.writeNumbered(KEYS, 1000);
    server.restart();
    input.writeNumbered(KEYS, 1000);
    output.scale(2);
    input.scale(1);
    probe.failDuring(() -> input.writeNumbered(KEYS, 1000));
    finish(job);
  }

  /** Returns a savepoint with 1,000 events, in two uncommitted transactions for each of two subtasks. */
  private String dieBeforeCommits() throws Exception {
    JobClient job = start(2, Jobs.withoutPeriodicCheckpoints(), EXACTLY_ONCE, output.options());
    String savepoint = null;
    for (int seen = 500; seen <= 1000; seen += 500) {
      input.writeNumbered(KEYS, 500);
      probe.awaitSeen(seen);
      savepoint = Jobs.savepoint(job);
    }
    Jobs.cancel(job);
    assertEquals(4, output.openTransactions().size());
    assertEquals(List.of(), output.read());
    return savepoint;
  }

  private JobClient start(
      int parallelism, Configuration configuration, DeliveryGuarantee guarantee, Map<String, String> options)
      throws Exception {
    MillraceSource<String> source = MillraceSource.<String>builder()
        .setOptions(input.options())
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();
    MillraceSink<String> sink = MillraceSink.<String>builder()
        .setOptions(options)
        .setSerializer(new SimpleStringSchema())
        .setRoutingKey(Numbered::key)
        .setDeliveryGuarantee(guarantee)
        .build();
    StreamExecutionEnvironment env = flink.env(parallelism, configuration);
    env.fromSource(source, WatermarkStrategy.noWatermarks(), "input").uid("input")
        .keyBy(Numbered::key).map(probe).sinkTo(sink).uid("output");
    return env.executeAsync();
  }

  private void finish(JobClient job) throws Exception {
    input.seal();
    awaitEnd(job);
  }

  private static void awaitEnd(JobClient job) throws Exception {
    job.getJobExecutionResult().get(2, TimeUnit.MINUTES);
  }
}
