package io.millrace.beam;

import io.millrace.connectors.Options;
import io.millrace.connectors.SegmentRange;

/** Emits the segment ranges of a bounded read. */
final class ListRangesFn extends ClientFn<byte[], SegmentRange> {
  private static final long serialVersionUID = 1;

  ListRangesFn(Options options) {
    super(options);
  }

  @ProcessElement
  public void process(OutputReceiver<SegmentRange> out) {
    for (SegmentRange range : client.ranges(client.start(), client.end().orElseThrow()))
      if (range.bytes() > 0) out.output(range);
  }
}
