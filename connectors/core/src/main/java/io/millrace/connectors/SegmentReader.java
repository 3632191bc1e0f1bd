package io.millrace.connectors;

import java.time.Duration;

/**
 * Reads any number of segments for one thread, which sleeps until one of them has events. Each segment is read ahead
 * by one request. Only {@link #wakeUp} may be called from another thread.
 */
public final class SegmentReader implements AutoCloseable {
  /** Starts to read a range. The reader can have one range of each segment, and drops it after its last batch. */
  public void add(SegmentRange range) {
    throw new UnsupportedOperationException();
  }

  /** Stops reading a segment. To pause a segment, remove it and later add the rest of its range. */
  public void remove(long segment) {
    throw new UnsupportedOperationException();
  }

  /**
   * The next batch of any segment, or null after the timeout or a {@link #wakeUp}. Segments take turns.
   *
   * @throws MillraceException if unread events were truncated and {@code on-data-loss} is {@code fail}
   */
  public Batch poll(Duration timeout) {
    throw new UnsupportedOperationException();
  }

  /** Makes the current or the next {@link #poll} return null. */
  public void wakeUp() {
    throw new UnsupportedOperationException();
  }

  @Override
  public void close() {
    throw new UnsupportedOperationException();
  }
}
