package io.millrace.connectors;

import io.pravega.client.segment.impl.Segment;
import io.pravega.client.stream.impl.StreamSegments;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;

/** Sends a key to the partition that Kafka's Java client chooses for it. For one thread. */
final class Partitioner {
  private static final int SEED = 0x9747b28c;
  private static final int MIX = 0x5bd1e995;
  /** So many events without a key go to one partition, so that they form batches. */
  private static final int STICKY_EVENTS = 1024;

  /** The open segment of each partition. */
  final List<Segment> homes;
  private long keyless = (long) STICKY_EVENTS * ThreadLocalRandom.current().nextInt(1 << 20);

  Partitioner(RemoteStream stream, StreamSegments open) {
    // All open segments of a topic are of one epoch, which is the upper half of their ids.
    homes = Policy.homes(stream, (int) (open.getSegments().iterator().next().getSegmentId() >> 32));
  }

  /** @param key null for any partition */
  Segment homeOf(byte[] key) {
    long hash = key == null ? keyless++ / STICKY_EVENTS : murmur2(key) & Integer.MAX_VALUE;
    return homes.get((int) (hash % homes.size()));
  }

  private static int murmur2(byte[] key) {
    ByteBuffer in = ByteBuffer.wrap(key).order(ByteOrder.LITTLE_ENDIAN);
    int hash = SEED ^ key.length;
    while (in.remaining() >= 4) {
      int word = in.getInt() * MIX;
      hash = hash * MIX ^ (word ^ word >>> 24) * MIX;
    }
    if (in.hasRemaining()) {
      for (int shift = 0; in.hasRemaining(); shift += 8) hash ^= (in.get() & 0xff) << shift;
      hash *= MIX;
    }
    hash = (hash ^ hash >>> 13) * MIX;
    return hash ^ hash >>> 15;
  }
}
