package io.millrace.beam;

import io.millrace.kit.TestServer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.apache.beam.sdk.Pipeline;
import org.apache.beam.sdk.options.PipelineOptionsFactory;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestOptions;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;

/** A Flink cluster in this JVM. Closing it cancels its jobs, which the runner's own embedded cluster cannot do. */
final class FlinkCluster implements AutoCloseable {
  private final MiniCluster cluster;

  FlinkCluster() throws Exception {
    Configuration configuration = new Configuration().set(RestOptions.BIND_PORT, "0");
    cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
        .setConfiguration(configuration).setCommonBindAddress("localhost").setNumSlotsPerTaskManager(2).build());
    cluster.start();
  }

  /** A pipeline that takes checkpoints and restarts after a failure, and whose {@code run} returns at once. */
  Pipeline streaming() throws Exception {
    return pipeline("--attachedMode=false", "--checkpointingInterval=200", "--maxBundleSize=100",
        "--maxBundleTimeMills=100", "--numberOfExecutionRetries=20", "--executionRetryDelay=0");
  }

  Pipeline pipeline(String... more) throws Exception {
    // The cluster shares this class path. Without one jar to stage, the runner would upload all of them.
    Path jar = Path.of(TestServer.class.getProtectionDomain().getCodeSource().getLocation().toURI());
    List<String> args = new ArrayList<>(List.of("--runner=FlinkRunner", "--parallelism=2", "--filesToStage=" + jar,
        "--flinkMaster=localhost:" + cluster.getRestAddress().get().getPort()));
    args.addAll(List.of(more));
    return Pipeline.create(PipelineOptionsFactory.fromArgs(args.toArray(String[]::new)).create());
  }

  @Override
  public void close() {
    cluster.closeAsync().join();
  }
}
