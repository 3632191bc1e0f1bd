package io.millrace.flink.sink;

import io.millrace.flink.Flink;
import io.millrace.kit.Await;
import java.util.concurrent.ExecutionException;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.core.execution.SavepointFormatType;
import org.apache.flink.runtime.checkpoint.CheckpointException;
import org.apache.flink.util.ExceptionUtils;

/** Stops jobs between a checkpoint and its commit. Flink commits nothing for the savepoint of a running job. */
final class Jobs {
  private Jobs() {}

  static Configuration withoutPeriodicCheckpoints() {
    return Flink.config("execution.checkpointing.interval", "1 h", "execution.checkpointing.min-pause", "1 h");
  }

  /** A job with this configuration fails instead of restarting. */
  static Configuration restoring(String path) {
    return Flink.config("execution.state-recovery.path", path, "restart-strategy.type", "none");
  }

  static String savepoint(JobClient job) {
    String[] path = new String[1];
    Await.until("all tasks run and have taken a savepoint", () -> {
      try {
        path[0] = job.triggerSavepoint(null, SavepointFormatType.CANONICAL).get();
      } catch (ExecutionException e) {
        if (ExceptionUtils.findThrowable(e, CheckpointException.class).isEmpty()) throw e;
      }
      return path[0] != null;
    });
    return path[0];
  }

  static void cancel(JobClient job) throws Exception {
    job.cancel().get();
    Await.until("the job is cancelled", () -> job.getJobStatus().get().isGloballyTerminalState());
  }
}
