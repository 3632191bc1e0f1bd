package io.millrace.flink.source;

import io.millrace.connectors.Options;
import java.io.Serializable;
import java.time.Duration;
import org.apache.flink.annotation.Internal;
import org.apache.flink.api.common.RuntimeExecutionMode;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.ExecutionOptions;
import org.apache.flink.configuration.PipelineOptions;
import org.apache.flink.configuration.ReadableConfig;

/** The source's options, together with what follows from the settings of its job. */
@Internal
public final class SourceSettings implements Serializable {
  private static final long serialVersionUID = 1;

  final Options options;
  /** In batch mode subtasks may run one after another, so none may wait for another. */
  final boolean batch;
  final Duration watermarkInterval;
  /** False inside another source, such as a {@code HybridSource}, which then owns the operator's strategy. */
  final boolean ownsOperator;

  public SourceSettings(Options options) {
    this(options, false, PipelineOptions.AUTO_WATERMARK_INTERVAL.defaultValue(), false);
  }

  private SourceSettings(Options options, boolean batch, Duration watermarkInterval, boolean ownsOperator) {
    this.options = options;
    this.batch = batch;
    this.watermarkInterval = watermarkInterval;
    this.ownsOperator = ownsOperator;
  }

  public boolean isBounded() {
    return options.get(Options.END).isPresent();
  }

  /** @throws IllegalArgumentException if the job's settings would break the order per key */
  public SourceSettings forJob(ReadableConfig job) {
    RuntimeExecutionMode mode = job.get(ExecutionOptions.RUNTIME_MODE);
    boolean mayBeBatch = isBounded() && mode != RuntimeExecutionMode.STREAMING;
    if (mayBeBatch) {
      // With AUTOMATIC the other sources decide, and a streaming job must not lose its order unasked.
      boolean asked = options.get(Options.ORDER).isPresent() || mode == RuntimeExecutionMode.AUTOMATIC;
      require(!asked, "streaming mode", ExecutionOptions.RUNTIME_MODE.key() + "' to STREAMING");
    } else {
      Duration interval = job.getOptional(CheckpointingOptions.CHECKPOINTING_INTERVAL).orElse(Duration.ZERO);
      require(interval.toMillis() > 0, "checkpoints", CheckpointingOptions.CHECKPOINTING_INTERVAL.key() + "'");
      // An unaligned checkpoint completes while earlier events are still in flight.
      boolean unaligned = job.get(CheckpointingOptions.ENABLE_UNALIGNED);
      require(!unaligned, "aligned checkpoints", CheckpointingOptions.ENABLE_UNALIGNED.key() + "' to false");
    }
    return new SourceSettings(options, mayBeBatch, job.get(PipelineOptions.AUTO_WATERMARK_INTERVAL), true);
  }

  private void require(boolean condition, String need, String setting) {
    if (condition || !options.ordersByKey()) return;
    throw new IllegalArgumentException("The source of stream " + options.stream() + " needs " + need
        + " to keep the order per key. Set '" + setting + ", or set the option 'order' to none");
  }
}
