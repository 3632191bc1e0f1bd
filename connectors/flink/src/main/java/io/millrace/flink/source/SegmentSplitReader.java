package io.millrace.flink.source;

import io.millrace.connectors.Batch;
import io.millrace.connectors.SegmentReader;
import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import org.apache.flink.connector.base.source.reader.RecordsBySplits;
import org.apache.flink.connector.base.source.reader.RecordsWithSplitIds;
import org.apache.flink.connector.base.source.reader.splitreader.SplitReader;
import org.apache.flink.connector.base.source.reader.splitreader.SplitsChange;

/** Reads all segments of a subtask, in Flink's fetcher thread. */
final class SegmentSplitReader implements SplitReader<SegmentSplitReader.Cursor, SegmentSplit> {
  private final SegmentReader reader;
  private final Consumer<Batch> onEmitted;

  /** @param onEmitted runs in the task's thread, after the last event of each batch */
  SegmentSplitReader(SegmentReader reader, Consumer<Batch> onEmitted) {
    this.reader = reader;
    this.onEmitted = onEmitted;
  }

  @Override
  public RecordsWithSplitIds<Cursor> fetch() {
    Batch batch = reader.poll(Duration.ofMinutes(1));
    return batch == null ? new RecordsBySplits<>(Map.of(), Set.of()) : new Cursor(batch);
  }

  @Override
  public void handleSplitsChanges(SplitsChange<SegmentSplit> change) {
    for (SegmentSplit split : change.splits()) reader.add(split.range());
  }

  @Override
  public void wakeUp() {
    reader.wakeUp();
  }

  @Override
  public void close() {
    reader.close();
  }

  /** Iterates over a batch and also stands for the current event, which saves an object per event. */
  final class Cursor implements RecordsWithSplitIds<Cursor> {
    final Batch batch;
    int index = -1;
    private boolean started;

    private Cursor(Batch batch) {
      this.batch = batch;
    }

    @Override
    public String nextSplit() {
      if (started) return null;
      started = true;
      return Long.toString(batch.segment());
    }

    @Override
    public Cursor nextRecordFromSplit() {
      return ++index < batch.size() ? this : null;
    }

    @Override
    public Set<String> finishedSplits() {
      return batch.isLast() ? Set.of(Long.toString(batch.segment())) : Set.of();
    }

    @Override
    public void recycle() {
      onEmitted.accept(batch);
    }
  }
}
