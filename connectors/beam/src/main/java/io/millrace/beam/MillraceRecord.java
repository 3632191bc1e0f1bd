package io.millrace.beam;

/** An event and its position. Sorting by segment and then by offset puts the events of each routing key in order. */
public final class MillraceRecord {
  private final byte[] payload;
  private final long segment;
  private final long offset;

  public MillraceRecord(byte[] payload, long segment, long offset) {
    this.payload = payload;
    this.segment = segment;
    this.offset = offset;
  }

  public byte[] getPayload() {
    return payload;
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
