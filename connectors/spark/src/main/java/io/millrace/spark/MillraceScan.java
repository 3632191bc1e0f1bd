package io.millrace.spark;

import io.millrace.connectors.Cut;
import io.millrace.connectors.Options;
import io.millrace.connectors.SegmentRange;
import io.millrace.connectors.StreamClient;
import java.util.ArrayList;
import java.util.List;
import org.apache.spark.sql.connector.read.Batch;
import org.apache.spark.sql.connector.read.InputPartition;
import org.apache.spark.sql.connector.read.PartitionReaderFactory;
import org.apache.spark.sql.connector.read.Scan;
import org.apache.spark.sql.connector.read.streaming.MicroBatchStream;
import org.apache.spark.sql.types.StructType;

/** A read of one stream. As a batch, it reads from {@code start} to {@code end}, or to the tail. */
final class MillraceScan implements Scan, Batch {
  private static final long DEFAULT_PARTITION_BYTES = 128L << 20;

  private final Options options;
  private InputPartition[] partitions;

  MillraceScan(Options options) {
    this.options = options;
  }

  /** The partitions between two cuts, in the order of segments and offsets, which is the order of each key. */
  static InputPartition[] plan(StreamClient client, Cut from, Cut to, boolean splitsSegments) {
    long bytes =
        SparkOptions.bytes(client.options(), SparkOptions.MAX_BYTES_PER_PARTITION).orElse(DEFAULT_PARTITION_BYTES);
    List<InputPartition> partitions = new ArrayList<>();
    for (SegmentRange range : client.ranges(from, to)) {
      if (range.bytes() == 0) continue;
      for (SegmentRange part : splitsSegments ? client.split(range, bytes) : List.of(range))
        partitions.add(new RangeReader.Partition(part));
    }
    return partitions.toArray(InputPartition[]::new);
  }

  @Override
  public StructType readSchema() {
    return RangeReader.schema(options);
  }

  @Override
  public String description() {
    return "Millrace stream " + options.stream();
  }

  @Override
  public Batch toBatch() {
    if (options.get(Options.ORDER).isPresent() && options.ordersByKey())
      throw SparkOptions.invalid(options, Options.ORDER,
          "cannot be 'key' in a batch query, which reads all segments at once. Remove it, and sort by segment, offset");
    return this;
  }

  @Override
  public MicroBatchStream toMicroBatchStream(String checkpointLocation) {
    return new MillraceMicroBatchStream(options, checkpointLocation);
  }

  @Override
  public synchronized InputPartition[] planInputPartitions() {
    // Spark may ask more than once, and the tail moves.
    if (partitions == null)
      Clients.with(options, client -> {
        partitions = plan(client, client.start(), client.end().orElseGet(client::tail), true);
      });
    return partitions;
  }

  @Override
  public PartitionReaderFactory createReaderFactory() {
    return RangeReader.factory(options);
  }
}
