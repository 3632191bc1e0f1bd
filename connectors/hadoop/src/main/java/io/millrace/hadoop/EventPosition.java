package io.millrace.hadoop;

import io.millrace.serializer.Envelope;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.io.Serializable;
import org.apache.hadoop.io.WritableComparable;

/**
 * Where an event is in its stream. Sorting the events of one routing key by position restores the order in which they
 * were written. Positions of different streams are unrelated.
 */
public final class EventPosition implements WritableComparable<EventPosition>, Serializable {
  private static final long serialVersionUID = 1;

  private int epoch;
  private int segment;
  private long offset;
  transient Envelope envelope;

  public EventPosition() {}

  /** Copies a position. The record reader reuses its key, so copy a key before you keep it. */
  public EventPosition(EventPosition other) {
    set(other.epoch, other.segment, other.offset);
    envelope = other.envelope;
  }

  void set(int epoch, int segment, long offset) {
    this.epoch = epoch;
    this.segment = segment;
    this.offset = offset;
    envelope = null;
  }

  /** The epoch in which the segment was created. Each scaling operation starts a later epoch. */
  public int getEpoch() {
    return epoch;
  }

  /** The segment's number. Together with the epoch, it identifies the segment. */
  public int getSegment() {
    return segment;
  }

  /** The offset of the event in its segment, in bytes. */
  public long getOffset() {
    return offset;
  }

  /** The event with its key, headers and time. Null for a stream without metadata, and once the position is serialized. */
  public Envelope getEnvelope() {
    return envelope;
  }

  @Override
  public void write(DataOutput out) throws IOException {
    out.writeInt(epoch);
    out.writeInt(segment);
    out.writeLong(offset);
  }

  @Override
  public void readFields(DataInput in) throws IOException {
    set(in.readInt(), in.readInt(), in.readLong());
  }

  @Override
  public int compareTo(EventPosition other) {
    if (epoch != other.epoch) return Integer.compare(epoch, other.epoch);
    if (segment != other.segment) return Integer.compare(segment, other.segment);
    return Long.compare(offset, other.offset);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof EventPosition && compareTo((EventPosition) other) == 0;
  }

  @Override
  public int hashCode() {
    return (epoch * 31 + segment) * 31 + Long.hashCode(offset);
  }

  /** Returns {@code EPOCH-SEGMENT@OFFSET}. */
  @Override
  public String toString() {
    return epoch + "-" + segment + "@" + offset;
  }
}
