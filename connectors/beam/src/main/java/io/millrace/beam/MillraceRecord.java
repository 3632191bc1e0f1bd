package io.millrace.beam;

import io.millrace.serializer.Envelope;
import io.millrace.serializer.Header;
import java.util.List;

/** An event and its position. Sorting by segment and then by offset puts the events of each routing key in order. */
public final class MillraceRecord {
  private final Envelope event;
  private final long segment;
  private final long offset;

  public MillraceRecord(Envelope event, long segment, long offset) {
    this.event = event;
    this.segment = segment;
    this.offset = offset;
  }

  /** The value. Null for a tombstone: see {@link MillraceIO.Read#withTombstones}. */
  public byte[] getPayload() {
    return event.value();
  }

  /** Null if no key is stored. */
  public byte[] getKey() {
    return event.key();
  }

  public List<Header> getHeaders() {
    return event.headers();
  }

  /** The stored time in milliseconds since 1970, or {@link Envelope#NO_TIMESTAMP}. */
  public long getTimestamp() {
    return event.timestamp();
  }

  /** The id of the event's segment. */
  public long getSegment() {
    return segment;
  }

  /** Where the event begins in its segment, in bytes. */
  public long getOffset() {
    return offset;
  }
}
