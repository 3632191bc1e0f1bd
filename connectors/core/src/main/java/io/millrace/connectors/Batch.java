package io.millrace.connectors;

import java.util.List;

/** Consecutive events of one segment. It is empty if it only reports the end of a range or skipped data. */
public final class Batch {
  /** An event takes this many bytes in its segment in addition to its payload. */
  public static final int HEADER_BYTES = 8;

  private final long segment;
  private final List<byte[]> events;
  private final long[] offsets;
  private final boolean last;

  Batch(long segment, long start, List<byte[]> events, boolean last) {
    this.segment = segment;
    this.events = events;
    this.last = last;
    offsets = new long[events.size() + 1];
    offsets[0] = start;
    for (int i = 0; i < events.size(); i++) offsets[i + 1] = offsets[i] + HEADER_BYTES + events.get(i).length;
  }

  public long segment() {
    return segment;
  }

  public int size() {
    return events.size();
  }

  /** The payload of an event. The caller may keep the array. */
  public byte[] event(int index) {
    return events.get(index);
  }

  /** Where an event begins. {@code offset(index + 1)} is where to resume after it, also for the last event. */
  public long offset(int index) {
    return offsets[index];
  }

  /** Where to resume after this batch. */
  public long endOffset() {
    return offsets[events.size()];
  }

  /** Whether the range has ended, at its end offset or at the end of a sealed segment. */
  public boolean isLast() {
    return last;
  }
}
