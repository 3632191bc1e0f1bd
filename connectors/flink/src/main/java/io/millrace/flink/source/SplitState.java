package io.millrace.flink.source;

import io.millrace.connectors.Batch;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.TimestampAssigner;
import org.apache.flink.api.common.eventtime.Watermark;
import org.apache.flink.api.common.eventtime.WatermarkGenerator;
import org.apache.flink.api.common.eventtime.WatermarkOutput;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.connector.source.SourceOutput;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.util.Collector;
import org.apache.flink.util.clock.ManualClock;

/** A reader's progress in one segment. It emits the segment's records, and runs the watermark strategy on them. */
final class SplitState<T> implements Collector<T>, WatermarkOutput {
  final long segment;
  private final String stream;
  private final long end;
  private final TimestampAssigner<T> timestamps;
  private final WatermarkGenerator<T> generator;
  /** Runs only while everything is read, so that a segment with a backlog never counts as idle. */
  private final ManualClock idleClock = new ManualClock(1);
  SourceOutput<T> output;
  /** Of the event that is being emitted. */
  long storedTime = TimestampAssigner.NO_TIMESTAMP;
  long offset;
  long tag;
  /** -1 until the enumerator has told it. */
  long length = -1;
  boolean idle;
  boolean finished;
  /** The first checkpoint that holds the split as finished. */
  long finishedInCheckpoint = Long.MAX_VALUE;
  /** Whether the segment's successors may start. */
  boolean released;
  private long watermark;

  /** @param strategy null for no timestamps and watermarks */
  SplitState(SegmentSplit split, WatermarkStrategy<T> strategy, MetricGroup metrics) {
    segment = split.segment;
    stream = split.stream;
    offset = split.offset;
    tag = split.tag;
    end = split.end;
    watermark = split.watermark;
    // A split that arrives finished comes from a complete checkpoint.
    finished = split.finished;
    released = split.finished;
    timestamps = strategy == null ? null : strategy.createTimestampAssigner(() -> metrics);
    generator = strategy == null ? null : strategy.createWatermarkGenerator(new GeneratorContext(metrics, idleClock));
  }

  SegmentSplit toSplit(boolean asFinished) {
    return new SegmentSplit(stream, segment, offset, tag, end, watermark, asFinished);
  }

  /** Moves to before an event of the batch, or to its end. */
  void moveTo(Batch batch, int index) {
    offset = batch.offset(index);
    tag = batch.tag(offset);
  }

  long pendingBytes() {
    return finished ? 0 : Math.max(0, Math.min(length, end) - offset);
  }

  void updateWatermark(long elapsedNanos) {
    if (generator == null) return;
    if (length >= 0 && pendingBytes() == 0) idleClock.advanceTime(Duration.ofNanos(elapsedNanos));
    generator.onPeriodicEmit(this);
  }

  @Override
  public void collect(T record) {
    if (generator == null) {
      if (storedTime == TimestampAssigner.NO_TIMESTAMP) output.collect(record);
      else output.collect(record, storedTime);
      return;
    }
    long timestamp = timestamps.extractTimestamp(record, storedTime);
    output.collect(record, timestamp);
    generator.onEvent(record, timestamp, this);
  }

  @Override
  public void emitWatermark(Watermark next) {
    watermark = Math.max(watermark, next.getTimestamp());
    idle = false;
  }

  @Override
  public void markIdle() {
    idle = true;
  }

  @Override
  public void markActive() {
    idle = false;
  }

  @Override
  public void close() {}
}
