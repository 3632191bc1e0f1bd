package io.millrace.spark;

import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;

import io.millrace.kit.Await;
import io.millrace.kit.TestStream;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import org.apache.spark.TaskContext;
import org.apache.spark.api.java.function.FilterFunction;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

/** Spark speculates only on another host, so this test starts two executors with different host names. */
class SpeculationTest extends SparkTestBase {
  private final List<Process> executors = new ArrayList<>();

  @Test
  @DisplayName("sink: with speculation, only one attempt of a task is committed")
  void speculation() throws Exception {
    TestStream in = server.createStream(2);
    TestStream out = server.createStream(2);
    in.writeNumbered(20, 400);
    if (SparkSession.getDefaultSession().isDefined()) spark().stop();
    SparkSession spark = session().master("local-cluster[0,1,1024]")
        .config("spark.speculation", true)
        .config("spark.speculation.quantile", 0.5)
        .config("spark.speculation.multiplier", 1)
        .config("spark.speculation.efficiency.enabled", false)
        .getOrCreate();
    try {
      for (String host : List.of("127.0.0.1", "localhost")) startExecutor(spark, host);
      Dataset<Row> rows = spark.readStream().format("millrace").options(in.options()).load()
          .filter((FilterFunction<Row>) row -> {
            // The first attempt writes some rows and hangs, so only a speculative one can finish the batch.
            TaskContext task = TaskContext.get();
            if (task.partitionId() == 0 && task.attemptNumber() == 0 && row.getLong(2) > 500)
              while (!task.isInterrupted()) Thread.sleep(20);
            return true;
          });
      run(copy(rows, out));
      Await.until("the slower attempt has aborted its transaction", () -> out.openTransactions().isEmpty());
      assertExactlyOnceInOrder(in.written(), out.read());
    } finally {
      spark.stop();
      executors.forEach(Process::destroyForcibly);
    }
  }

  private void startExecutor(SparkSession spark, String host) throws IOException {
    List<String> command = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/java"));
    command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
    command.addAll(List.of("-cp", System.getProperty("java.class.path"),
        "org.apache.spark.executor.CoarseGrainedExecutorBackend",
        "--driver-url", "spark://CoarseGrainedScheduler@127.0.0.1:" + spark.conf().get("spark.driver.port"),
        "--app-id", spark.sparkContext().applicationId(),
        "--executor-id", Integer.toString(executors.size()), "--hostname", host, "--cores", "1"));
    executors.add(new ProcessBuilder(command).directory(directory.toFile())
        .redirectErrorStream(true).redirectOutput(directory.resolve(host + ".log").toFile()).start());
  }
}
