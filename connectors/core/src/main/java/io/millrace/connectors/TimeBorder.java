package io.millrace.connectors;

import java.time.Duration;

/** Finds the first event of a segment from a time on, by the rules of src/client/read/time-border.ts. */
final class TimeBorder {
  private static final long QUARTER_HOUR_MS = 15 * 60_000;
  /** A stored time agrees with an arrival within this. */
  private static final long AGREES_MS = 1000;

  private final RemoteStream stream;
  private final Ranges ranges;
  private final long millis;
  /** The arrivals between which stored times decide. */
  private final long doubtFrom;
  private final long doubtUntil;

  TimeBorder(RemoteStream stream, long millis) {
    this.stream = stream;
    this.millis = millis;
    ranges = new Ranges(stream);
    long quarter = millis - millis % QUARTER_HOUR_MS;
    doubtFrom = Math.max(millis - AGREES_MS, quarter);
    doubtUntil = Math.min(millis + AGREES_MS, quarter == millis ? millis : quarter + QUARTER_HOUR_MS);
  }

  /** Waits for the events from before the time that are still on their way, unless the time is in the future. */
  void awaitFinal(long segment) {
    long now = ranges.askIndex(segment, 'C', 0);
    if (now >= doubtUntil || now < millis - AGREES_MS) {
      return;
    }
    try {
      Thread.sleep(doubtUntil - now);
    } catch (InterruptedException error) {
      throw stream.failure("read", error);
    }
  }

  /** The offset of the border in the range's segment, but at least the start of the range. */
  long in(SegmentRange range) {
    long segment = range.segment();
    long exact = ranges.askIndex(segment, 'X', millis);
    if (exact >= 0) {
      return Math.max(range.start(), exact);
    }
    if (stream.policy.hasSteps) {
      return Math.max(range.start(), ranges.askIndex(segment, 'T', millis));
    }
    long start = Math.max(range.start(), ranges.askIndex(segment, 'T', doubtFrom));
    long border = start;
    // A time in whole seconds may be rounded down. It counts as earlier only if a precise time follows.
    long afterRounded = border;
    while (true) {
      long from = ranges.askIndex(segment, 'A', start);
      if (from < 0 || from >= doubtUntil) {
        return border;
      }
      long until = ranges.askIndex(segment, 'U', start);
      long next = ranges.askIndex(segment, 'T', Math.max(from, until) + 1);
      // The last range may have grown between the questions.
      long end = next > start ? next : Math.max(start, ranges.length(segment));
      boolean mayLackFirst = start > 0 && start == range.start();
      long newest = from;
      boolean agrees = true;
      try (SegmentReader reader = new SegmentReader(stream)) {
        reader.add(range.part(start, end));
        Batch batch = null;
        while (agrees && (batch == null || !batch.isLast())) {
          batch = reader.poll(Duration.ofMinutes(1));
          for (int nth = 0; agrees && batch != null && nth < batch.size(); nth++) {
            long time = batch.envelope(nth).timestamp();
            if (batch.offset(nth) == start && !mayLackFirst) {
              agrees = Math.abs(time - from) <= AGREES_MS;
            }
            if (!agrees || time < newest - 2 * AGREES_MS || time > until + AGREES_MS) {
              continue;
            }
            boolean isWhole = time % 1000 == 0;
            if (time >= millis) {
              return isWhole ? border : Math.max(border, afterRounded);
            }
            newest = Math.max(newest, time);
            if (isWhole && time + 1000 > millis) {
              afterRounded = batch.offset(nth + 1);
            } else {
              border = batch.offset(nth + 1);
            }
          }
        }
      }
      if (next <= start || (!agrees && until >= millis)) {
        return border;
      }
      if (until < millis) {
        border = end;
      }
      start = end;
    }
  }
}
