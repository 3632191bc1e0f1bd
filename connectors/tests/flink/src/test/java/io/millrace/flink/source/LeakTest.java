package io.millrace.flink.source;

import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.flink.Flink;
import io.millrace.flink.MillraceSink;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.io.File;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(900)
class LeakTest {
  private static final AtomicBoolean FAIL = new AtomicBoolean();
  private static final int CHECKPOINTS_PER_RESTART = 20;

  private record Usage(long sockets, int threads, long heapMiB) {}

  @Test
  @DisplayName("flink: 1,000 checkpoints and 50 restarts of a source and a sink leave sockets, threads and heap level")
  void staysLevel() throws Exception {
    TestStream input = TestServer.shared().createStream(2);
    TestStream copy = TestServer.shared().createStream(4);
    try (Flink flink = Flink.start(2, Flink.config("execution.checkpointing.interval", "10ms"))) {
      StreamExecutionEnvironment env = flink.env(2);
      Sources.read(env, input, "group", "leaks")
          .keyBy(Numbered::key)
          .map(event -> {
            if (FAIL.getAndSet(false)) throw new IllegalStateException("Planned");
            return event;
          })
          .sinkTo(MillraceSink.<String>builder()
              .setOptions(copy.options())
              .setSerializer(new SimpleStringSchema())
              .setRoutingKey(Numbered::key)
              .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
              .build());
      JobID job = env.executeAsync().getJobID();

      // Thread pools and caches fill during the first rounds.
      Usage before = run(flink, job, input, copy, 5);
      Usage after = run(flink, job, input, copy, 50);
      System.out.println("At the start: " + before + ". After 1,000 checkpoints and 50 restarts: " + after);
      // One leak for each restart would exceed each of these margins.
      assertTrue(after.sockets <= before.sockets + 10, "sockets");
      assertTrue(after.threads <= before.threads + 20, "threads");
      assertTrue(after.heapMiB <= before.heapMiB + 25, "heap");
      Numbered.assertExactlyOnceInOrder(input.written(), copy.read());
    }
  }

  private static Usage run(Flink flink, JobID job, TestStream input, TestStream copy, int restarts) throws Exception {
    for (int round = 0; round < restarts; round++) {
      FAIL.set(true);
      input.writeNumbered(Sources.KEYS, 4);
      Await.until("a task has failed", () -> !FAIL.get());
      long goal = checkpoints(flink, job) + CHECKPOINTS_PER_RESTART;
      // New events for each checkpoint make the sink begin and commit transactions.
      for (long done = 0; done < goal; done = checkpoints(flink, job)) {
        long seen = done;
        input.writeNumbered(Sources.KEYS, 4);
        Await.until("a checkpoint completes", () -> checkpoints(flink, job) > seen);
      }
    }
    copy.awaitEvents(input.written().size());
    System.gc();
    long heap = ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed() >> 20;
    return new Usage(sockets(), ManagementFactory.getThreadMXBean().getThreadCount(), heap);
  }

  private static long checkpoints(Flink flink, JobID job) throws Exception {
    var stats = flink.cluster().getExecutionGraph(job).get().getCheckpointStatsSnapshot();
    return stats == null ? 0 : stats.getCounts().getNumberOfCompletedCheckpoints();
  }

  /** Needs Linux. */
  private static long sockets() {
    return Stream.of(new File("/proc/self/fd").listFiles()).filter(descriptor -> {
      try {
        return Files.readSymbolicLink(descriptor.toPath()).toString().startsWith("socket:");
      } catch (IOException closedMeanwhile) {
        return false;
      }
    }).count();
  }
}
