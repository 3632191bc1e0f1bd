package io.millrace.flink;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.util.TestStreamEnvironment;
import org.apache.flink.util.FileUtils;

/** A Flink cluster in this JVM, with one TaskManager. */
public final class Flink implements AutoCloseable {
  private final Path directory = Files.createTempDirectory("millrace-flink-");
  private final Configuration settings = config(
      "rest.address", "127.0.0.1",
      "rest.bind-address", "127.0.0.1",
      "rest.bind-port", "0",
      "execution.checkpointing.interval", "100ms",
      "execution.checkpointing.dir", directory.toUri().toString(),
      "execution.checkpointing.savepoint-dir", directory.toUri().toString(),
      "restart-strategy.type", "fixed-delay",
      "restart-strategy.fixed-delay.attempts", "100",
      "restart-strategy.fixed-delay.delay", "50ms",
      // A busy machine must not look like a dead TaskManager.
      "heartbeat.timeout", "5min",
      "pekko.ask.timeout", "2min");
  private final MiniCluster cluster;

  private Flink(int slots, Configuration more) throws Exception {
    settings.addAll(more);
    cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
        .setConfiguration(new Configuration(settings))
        .setNumSlotsPerTaskManager(slots)
        .build());
    cluster.start();
  }

  public static Flink start(int slots) throws Exception {
    return start(slots, new Configuration());
  }

  /** The settings apply to the cluster and to its jobs. */
  public static Flink start(int slots, Configuration settings) throws Exception {
    return new Flink(slots, settings);
  }

  /** Takes keys and values in turn. */
  public static Configuration config(String... pairs) {
    Configuration config = new Configuration();
    for (int i = 0; i < pairs.length; i += 2) config.setString(pairs[i], pairs[i + 1]);
    return config;
  }

  /** An environment whose job takes a checkpoint every 100 ms, and restarts at once after a failure. */
  public StreamExecutionEnvironment env(int parallelism) {
    return env(parallelism, new Configuration());
  }

  public StreamExecutionEnvironment env(int parallelism, Configuration more) {
    Configuration job = new Configuration(settings);
    job.addAll(more);
    return new TestStreamEnvironment(cluster, job, parallelism, List.of(), List.of());
  }

  public MiniCluster cluster() {
    return cluster;
  }

  public String restUri() {
    return cluster.getRestAddress().join().toString();
  }

  @Override
  public void close() throws IOException {
    cluster.closeAsync().join();
    FileUtils.deleteDirectory(directory.toFile());
  }
}
