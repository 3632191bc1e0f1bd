package io.millrace.flink.source;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import org.apache.flink.api.connector.source.SourceEvent;

/**
 * What readers and the enumerator tell each other. The enumerator only answers, because an event that reaches a task
 * which is stopping for a savepoint counts as lost, and fails the job.
 */
final class Messages {
  private Messages() {}

  /** A reader's splits, sent periodically. A split is marked as finished once its successors may start. */
  static final class Report implements SourceEvent {
    private static final long serialVersionUID = 1;

    final ArrayList<SegmentSplit> splits = new ArrayList<>();
    final HashSet<Long> idle = new HashSet<>();
  }

  /** The answer to a report. */
  static final class Reply implements SourceEvent {
    private static final long serialVersionUID = 1;

    /** Finished segments that the reader may forget. */
    final HashSet<Long> acknowledged = new HashSet<>();
    /** The recent lengths of the reader's segments in bytes, or -1 if not measured yet. */
    final HashMap<Long, Long> lengths = new HashMap<>();
    long watermark = Long.MIN_VALUE;
    boolean idle;
  }

  /** The offsets that a reader has put into a checkpoint. Sent only with the option {@code group}. */
  static final class Offsets implements SourceEvent {
    private static final long serialVersionUID = 1;

    final long checkpoint;
    final HashMap<Long, Long> bySegment = new HashMap<>();

    Offsets(long checkpoint) {
      this.checkpoint = checkpoint;
    }
  }
}
