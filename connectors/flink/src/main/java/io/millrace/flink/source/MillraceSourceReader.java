package io.millrace.flink.source;

import io.millrace.connectors.Batch;
import io.millrace.connectors.Options;
import io.millrace.connectors.StreamClient;
import io.millrace.flink.MillraceDeserializationSchema;
import io.millrace.serializer.Envelope;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.flink.annotation.Internal;
import org.apache.flink.api.common.eventtime.TimestampAssigner;
import org.apache.flink.api.common.eventtime.Watermark;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.api.connector.source.ReaderOutput;
import org.apache.flink.api.connector.source.SourceEvent;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.connector.base.source.reader.RecordEmitter;
import org.apache.flink.connector.base.source.reader.SingleThreadMultiplexSourceReaderBase;
import org.apache.flink.core.io.InputStatus;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.util.UserCodeClassLoader;

/**
 * Emits the events of a subtask's segments, and reports its progress to the {@link MillraceEnumerator}.
 *
 * <p>To keep the order per key, it reports the end of a segment only when a checkpoint that holds the end is complete.
 * By then every operator has processed the segment's events, so those of a successor cannot overtake them.
 */
@Internal
@SuppressWarnings("try") // Flink declares close() with Exception.
public final class MillraceSourceReader<T>
    extends SingleThreadMultiplexSourceReaderBase<SegmentSplitReader.Cursor, T, SegmentSplit, SplitState<T>> {
  private static final long REPORT_INTERVAL_NANOS = TimeUnit.SECONDS.toNanos(1);

  private final SourceSettings settings;
  private final StreamClient client;
  private final WatermarkStrategy<T> strategy;
  /** By segment. A finished split stays until the enumerator acknowledges it. The metrics thread reads it too. */
  private final Map<Long, SplitState<T>> splits;
  private final long intervalNanos;
  private long nextReportNanos = System.nanoTime();
  private long lastReportNanos = nextReportNanos;
  /** Completes when a report is due or a reply has arrived. Checking it is cheaper than reading a clock. */
  private CompletableFuture<Void> wakeUp = CompletableFuture.completedFuture(null);
  private Messages.Reply reply;
  private long watermark = Long.MIN_VALUE;

  /** @param ofBuilder the strategy that the source's builder has got, or null */
  public static <T> MillraceSourceReader<T> open(SourceSettings settings, MillraceDeserializationSchema<T> schema,
      WatermarkStrategy<T> ofBuilder, SourceReaderContext context) throws Exception {
    WatermarkStrategy<T> strategy = settings.ownsOperator ? OperatorStrategy.takeOver(context, ofBuilder) : ofBuilder;
    schema.open(new DeserializationSchema.InitializationContext() {
      @Override
      public MetricGroup getMetricGroup() {
        return context.metricGroup().addGroup("deserializer");
      }

      @Override
      public UserCodeClassLoader getUserCodeClassLoader() {
        return context.getUserCodeClassLoader();
      }
    });
    RecordEmitter<SegmentSplitReader.Cursor, T, SplitState<T>> emitter = (cursor, output, split) -> {
      Batch batch = cursor.batch;
      Envelope event = batch.envelope(cursor.index);
      split.output = output;
      split.storedTime = event.timestamp() < 0 ? TimestampAssigner.NO_TIMESTAMP : event.timestamp();
      try {
        schema.deserialize(event, batch.sortableSegment(), batch.offset(cursor.index), split);
      } catch (IOException error) {
        context.metricGroup().getNumRecordsInErrorsCounter().inc();
        throw new IOException("Could not deserialize the event at offset " + batch.offset(cursor.index)
            + " of segment " + split.segment + " in stream " + settings.options.stream(), error);
      }
      split.moveTo(batch, cursor.index + 1);
    };
    StreamClient client = StreamClient.open(settings.options);
    return new MillraceSourceReader<>(settings, client, emitter, strategy, new ConcurrentHashMap<>(), context);
  }

  private MillraceSourceReader(SourceSettings settings, StreamClient client,
      RecordEmitter<SegmentSplitReader.Cursor, T, SplitState<T>> emitter, WatermarkStrategy<T> strategy,
      Map<Long, SplitState<T>> splits, SourceReaderContext context) {
    super(() -> new SegmentSplitReader(client.reader(), batch -> {
      context.metricGroup().getIOMetricGroup().getNumBytesInCounter().inc(batch.endOffset() - batch.offset(0));
      // An empty batch moves the offset too, if it skips truncated events.
      SplitState<T> split = splits.get(batch.segment());
      if (split != null) split.moveTo(batch, batch.size());
    }), emitter, context.getConfiguration(), context);
    this.settings = settings;
    this.client = client;
    this.strategy = strategy;
    this.splits = splits;
    boolean periodic = strategy != null && !settings.watermarkInterval.isZero();
    intervalNanos = periodic ? settings.watermarkInterval.toNanos() : REPORT_INTERVAL_NANOS;
  }

  @Override
  public void start() {
    if (settings.batch) {
      wakeUp = new CompletableFuture<>();
      if (splits.isEmpty()) context.sendSplitRequest();
    } else {
      // If a restored position fails the task while a reply is in flight, Flink reports the lost reply instead.
      if (!splits.isEmpty()) nextReportNanos = System.nanoTime() + REPORT_INTERVAL_NANOS;
      context.metricGroup()
          .setPendingBytesGauge(() -> splits.values().stream().mapToLong(SplitState::pendingBytes).sum());
    }
  }

  @Override
  public void addSplits(List<SegmentSplit> added) {
    List<SegmentSplit> unfinished = new ArrayList<>();
    for (SegmentSplit split : added) {
      SplitState<T> state = new SplitState<>(split, strategy, context.metricGroup());
      // A finished split gets no reader, and an idle one no batch.
      if (split.finished || split.tag == 0) state.tag = client.checkTag(split.range());
      splits.put(split.segment, state);
      if (!split.finished) unfinished.add(split);
    }
    if (!unfinished.isEmpty()) super.addSplits(unfinished);
  }

  @Override
  protected SplitState<T> initializedState(SegmentSplit split) {
    return splits.get(split.segment);
  }

  @Override
  protected SegmentSplit toSplitType(String id, SplitState<T> split) {
    return split.toSplit(split.finished);
  }

  @Override
  public InputStatus pollNext(ReaderOutput<T> output) throws Exception {
    if (wakeUp.isDone()) {
      if (reply != null) emitWatermark(output);
      reply = null;
      long now = System.nanoTime();
      if (now - nextReportNanos >= 0) report(now);
      wakeUp = new CompletableFuture<Void>().completeOnTimeout(null, nextReportNanos - now, TimeUnit.NANOSECONDS);
    }
    return super.pollNext(output);
  }

  @Override
  public CompletableFuture<Void> isAvailable() {
    CompletableFuture<Void> events = super.isAvailable();
    return events.isDone() ? events : CompletableFuture.anyOf(events, wakeUp).thenApply(any -> null);
  }

  private void emitWatermark(ReaderOutput<T> output) {
    if (reply.watermark > watermark) {
      watermark = reply.watermark;
      output.emitWatermark(new Watermark(watermark));
    }
    if (reply.idle) output.markIdle();
    else if (strategy != null) output.markActive();
  }

  private void report(long now) {
    Messages.Report report = new Messages.Report();
    for (SplitState<T> split : splits.values()) {
      // A longer gap means back pressure, which must not make a segment idle.
      split.updateWatermark(Math.min(now - lastReportNanos, intervalNanos));
      report.splits.add(split.toSplit(split.released));
      if (split.idle && !split.finished) report.idle.add(split.segment);
    }
    context.sendSourceEventToCoordinator(report);
    lastReportNanos = now;
    nextReportNanos = now + intervalNanos;
  }

  @Override
  public void handleSourceEvents(SourceEvent event) {
    reply = (Messages.Reply) event;
    splits.keySet().removeAll(reply.acknowledged);
    for (SplitState<T> split : splits.values()) split.length = reply.lengths.getOrDefault(split.segment, split.length);
    wakeUp.complete(null);
  }

  @Override
  protected void onSplitFinished(Map<String, SplitState<T>> finished) {
    for (SplitState<T> split : finished.values()) {
      split.finished = true;
      if (settings.batch) splits.remove(split.segment);
      else if (!settings.options.ordersByKey()) release(split);
    }
    if (settings.batch && splits.isEmpty()) context.sendSplitRequest();
  }

  @Override
  public List<SegmentSplit> snapshotState(long checkpoint) {
    List<SegmentSplit> snapshot = new ArrayList<>();
    Messages.Offsets offsets = new Messages.Offsets(checkpoint);
    for (SplitState<T> split : splits.values()) {
      if (split.finished) split.finishedInCheckpoint = Math.min(split.finishedInCheckpoint, checkpoint);
      snapshot.add(split.toSplit(split.finished));
      offsets.bySegment.put(split.segment, split.offset);
    }
    if (settings.options.get(Options.GROUP).isPresent()) context.sendSourceEventToCoordinator(offsets);
    return snapshot;
  }

  @Override
  public void notifyCheckpointComplete(long checkpoint) {
    for (SplitState<T> split : splits.values()) if (split.finishedInCheckpoint <= checkpoint) release(split);
  }

  private void release(SplitState<T> split) {
    split.released = true;
    nextReportNanos = System.nanoTime();
    wakeUp.complete(null);
  }

  @Override
  public void close() throws Exception {
    try {
      super.close();
    } finally {
      client.close();
    }
  }
}
