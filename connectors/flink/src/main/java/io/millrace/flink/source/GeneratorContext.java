package io.millrace.flink.source;

import org.apache.flink.api.common.eventtime.WatermarkGeneratorSupplier;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.util.clock.RelativeClock;

/** What a watermark strategy needs to create a generator. */
final class GeneratorContext implements WatermarkGeneratorSupplier.Context {
  private final MetricGroup metrics;
  private final RelativeClock idleClock;

  GeneratorContext(MetricGroup metrics, RelativeClock idleClock) {
    this.metrics = metrics;
    this.idleClock = idleClock;
  }

  @Override
  public MetricGroup getMetricGroup() {
    return metrics;
  }

  @Override
  public RelativeClock getInputActivityClock() {
    return idleClock;
  }
}
