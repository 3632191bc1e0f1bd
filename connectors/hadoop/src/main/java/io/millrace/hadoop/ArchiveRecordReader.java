package io.millrace.hadoop;

import io.millrace.serializer.Envelope;
import java.io.IOException;
import java.nio.ByteBuffer;
import org.apache.hadoop.io.BytesWritable;
import org.apache.hadoop.mapreduce.InputSplit;
import org.apache.hadoop.mapreduce.RecordReader;
import org.apache.hadoop.mapreduce.TaskAttemptContext;

/** Cuts the bytes of a split into events. */
final class ArchiveRecordReader extends RecordReader<EventPosition, BytesWritable> {
  private static final int EVENT_HEADER_BYTES = 8;

  private final ByteBuffer header = ByteBuffer.allocate(EVENT_HEADER_BYTES);
  private final EventPosition key = new EventPosition();
  private final BytesWritable value = new BytesWritable();
  private ArchiveSplit split;
  private SegmentInput input;
  private boolean isDone;

  @Override
  public void initialize(InputSplit inputSplit, TaskAttemptContext context) throws IOException {
    split = (ArchiveSplit) inputSplit;
    input = new SegmentInput(split, context.getConfiguration());
  }

  @Override
  public boolean nextKeyValue() throws IOException {
    while (nextPayload()) if (!input.hasEnvelopes() || unpack()) return true;
    return false;
  }

  /** False for a tombstone. */
  private boolean unpack() throws IOException {
    try {
      key.envelope = Envelope.unpack(ByteBuffer.wrap(value.getBytes(), 0, value.getLength()));
    } catch (IllegalArgumentException error) {
      throw new IOException(
          "The event at offset " + key.getOffset() + " of " + split.getPath() + " has a malformed envelope.", error);
    }
    byte[] bytes = key.envelope.value();
    if (bytes != null) value.set(bytes, 0, bytes.length);
    return bytes != null;
  }

  private boolean nextPayload() throws IOException {
    long offset = input.offset();
    if (isDone || offset == split.getEnd() || !fits(offset, 0)) return finish();
    input.readFully(header.array(), EVENT_HEADER_BYTES);
    int length = header.getInt(4);
    if (header.getInt(0) != 0 || length < 0) throw notAnEvent(offset);
    if (!fits(offset, length)) return finish();
    value.setSize(0); // so that growing copies nothing
    value.setSize(length);
    input.readFully(value.getBytes(), length);
    Chunk chunk = split.chunks.get(0);
    key.set(chunk.epoch, chunk.number, offset);
    return true;
  }

  /** False if the rest of the event is not archived yet. */
  private boolean fits(long offset, int length) throws IOException {
    if (offset + EVENT_HEADER_BYTES + length <= split.getEnd()) return true;
    if (split.isLast) return false;
    throw notAnEvent(offset);
  }

  private boolean finish() {
    isDone = true;
    return false;
  }

  private IOException notAnEvent(long offset) {
    return new IOException(String.format(
        "The bytes at offset %d of %s are not an event. This input format cannot read a byte stream.",
        offset, split.getPath()));
  }

  @Override
  public EventPosition getCurrentKey() {
    return key;
  }

  @Override
  public BytesWritable getCurrentValue() {
    return value;
  }

  @Override
  public float getProgress() {
    return isDone ? 1 : (input.offset() - split.getStart()) / (float) split.getLength();
  }

  @Override
  public void close() {
    if (input != null) input.close();
  }
}
