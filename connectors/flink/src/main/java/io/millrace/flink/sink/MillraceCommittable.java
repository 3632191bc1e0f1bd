package io.millrace.flink.sink;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.millrace.connectors.PreparedTransaction;
import java.io.IOException;
import org.apache.flink.annotation.Internal;
import org.apache.flink.core.io.SimpleVersionedSerializer;

/** A transaction that waits for its checkpoint. It names its stream, because a restored job may write to another. */
@Internal
public final class MillraceCommittable {
  final String stream;
  final PreparedTransaction transaction;

  MillraceCommittable(String stream, PreparedTransaction transaction) {
    this.stream = stream;
    this.transaction = transaction;
  }

  @Override
  public String toString() {
    return stream + " " + transaction;
  }

  /** Savepoints contain this format, so a change needs a new version. */
  public static final class Serializer implements SimpleVersionedSerializer<MillraceCommittable> {
    @Override
    public int getVersion() {
      return 1;
    }

    @Override
    public byte[] serialize(MillraceCommittable committable) {
      return (committable.stream + " " + committable.transaction).getBytes(UTF_8);
    }

    @Override
    public MillraceCommittable deserialize(int version, byte[] bytes) throws IOException {
      if (version != getVersion())
        throw new IOException("The Millrace sink's state has version " + version + ". Use a newer connector");
      String[] parts = new String(bytes, UTF_8).split(" ");
      return new MillraceCommittable(parts[0], PreparedTransaction.parse(parts[1]));
    }
  }
}
