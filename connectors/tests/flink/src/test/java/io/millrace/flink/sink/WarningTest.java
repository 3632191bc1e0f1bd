package io.millrace.flink.sink;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.connectors.Options;
import io.millrace.connectors.StreamClient;
import io.millrace.flink.Flink;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.util.TestStreamEnvironment;
import org.apache.flink.testutils.logging.LoggerAuditingExtension;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.slf4j.event.Level;

@Timeout(300)
class WarningTest {
  private static final String INTERVAL = "execution.checkpointing.interval";
  private static final String MODE = "execution.runtime-mode";
  private static final String AFTER_FINISH = "execution.checkpointing.checkpoints-after-tasks-finish";

  @RegisterExtension final LoggerAuditingExtension log = new LoggerAuditingExtension(CommitWarnings.class, Level.WARN);
  private final TestStream input = TestServer.shared().createStream(1);
  private TestStream output;
  private Flink flink;

  @BeforeEach
  void startFlink() throws Exception {
    input.writeNumbered(5, 10);
    flink = Flink.start(2);
  }

  @AfterEach
  void stopFlink() throws Exception {
    flink.close();
  }

  @Test
  @DisplayName("sink: warns when the job's settings keep it from committing")
  void warns() throws Exception {
    assertWarns(copy(false, env()), "takes no checkpoints. Set '" + INTERVAL);
    assertThat(warnings()).as("of the client and of the task").hasSize(2);
    assertWarns(copy(false, env(MODE, "AUTOMATIC")), "takes no checkpoints");
    assertWarns(Jobs.copyInSql(env(), input.options("order", "none"), output), "takes no checkpoints");
    assertWarns(copy(false, env(INTERVAL, "24h")), "aborts a transaction after 24 h");
    assertWarns(copy(false, env(INTERVAL, "1h", "execution.checkpointing.min-pause", "30h")), "30 h apart");
    assertWarns(copy(false, env(INTERVAL, "20h", "execution.checkpointing.mode", "AT_LEAST_ONCE")), "duplicates");
    // Without a pause, Flink 2.3 can take its first checkpoint at once, which commits the events so far.
    copy(true, env(INTERVAL, "20h", "execution.checkpointing.min-pause", "1h", AFTER_FINISH, "false"))
        .getJobExecutionResult().get();
    assertThat(warnings()).anyMatch(warning -> warning.contains(AFTER_FINISH));
    assertEquals(List.of(), output.read());
  }

  @Test
  @DisplayName("sink: does not warn when it commits: in batch mode, with bounded input, or at checkpoints")
  void silent() throws Exception {
    for (String mode : List.of("BATCH", "AUTOMATIC", "STREAMING")) assertCommits(copy(true, env(MODE, mode)));
    assertCommits(copy(true, env(MODE, "BATCH", INTERVAL, "48h", AFTER_FINISH, "false")));
    assertCommits(Jobs.copyInSql(env(MODE, "BATCH"), input.options("scan.bounded.mode", "latest"), output));
    assertCommits(Jobs.copyInSql(env(INTERVAL, "100ms"), input.options(), output));
    // The checkpoints are further apart than the lease.
    assertCommits(copy(false, env(INTERVAL, "15s", "execution.checkpointing.min-pause", "15s")));
  }

  @Test
  @DisplayName("sink: a server with longer leases allows a longer checkpoint interval")
  void longerLifetime() {
    try (TestServer server = TestServer.start("--transaction-lease-max", "24h");
        StreamClient client = StreamClient.open(Options.of(server.createStream(1).options()))) {
      assertThat(client.transactionLifetimeBelow(Duration.ofHours(30))).isEmpty();
      assertThat(client.transactionLifetimeBelow(Duration.ofHours(50))).contains(Duration.ofHours(48));
    }
  }

  /** Has no checkpoints by default. Each job gets a new output. */
  private StreamExecutionEnvironment env(String... settings) {
    output = TestServer.shared().createStream(1);
    return new TestStreamEnvironment(flink.cluster(), Flink.config(settings), 1, List.of(), List.of());
  }

  private JobClient copy(boolean isBounded, StreamExecutionEnvironment env) throws Exception {
    return Jobs.copy(env, input.options("order", "none", "end", isBounded ? "latest" : null), new Probe(),
        output.options("delivery-guarantee", "exactly-once", "transaction-lease", "10s"));
  }

  private void assertWarns(JobClient job, String text) throws Exception {
    Await.until("the sink has written", () -> !output.openTransactions().isEmpty() || !output.read().isEmpty());
    Jobs.cancel(job);
    assertThat(warnings()).isNotEmpty().allMatch(warning -> warning.contains(text));
  }

  private void assertCommits(JobClient job) {
    Numbered.assertExactlyOnce(input.written(), output.awaitEvents(10));
    job.cancel();
    assertEquals(List.of(), warnings());
  }

  private List<String> warnings() {
    return log.getMessages().stream().filter(message -> message.contains(output.name() + " ")).toList();
  }
}
