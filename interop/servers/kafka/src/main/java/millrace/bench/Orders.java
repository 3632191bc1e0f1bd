package millrace.bench;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.stream.IntStream;

/** Makes and checks the records that {@code bench/clients/orders.ts} describes. */
final class Orders {
  static final int KEYS = 10_000;
  /** Where a value has the digits of its sequence. */
  private static final int FROM = "{\"id\":1".length();
  private static final int TO = FROM + 9;

  private final byte[][] keys =
      IntStream.range(0, KEYS).mapToObj(key -> bytesOf("customer-" + key)).toArray(byte[][]::new);
  private final byte[][] values;

  Orders(Path file) throws IOException {
    values = Files.readAllLines(file).stream().map(Orders::bytesOf).toArray(byte[][]::new);
  }

  private static byte[] bytesOf(String text) {
    return text.getBytes(StandardCharsets.UTF_8);
  }

  byte[] key(int sequence) {
    return keys[sequence % KEYS];
  }

  /** The array is used again. Both clients copy it before their call returns. */
  byte[] value(int sequence) {
    byte[] value = values[sequence % values.length];
    for (int at = TO - 1, rest = sequence; at >= FROM; at--, rest /= 10) {
      value[at] = (byte) ('0' + rest % 10);
    }
    return value;
  }

  /** Checks one reading of a topic with {@code count} records: each is there once, unchanged, in its key's order. */
  final class Check {
    private final int[] nextOfKey = IntStream.range(0, KEYS).toArray();
    private final int count;
    private int read;

    Check(int count) {
      this.count = count;
    }

    int missing() {
      return count - read;
    }

    /** Returns the record's sequence. */
    int accept(byte[] key, byte[] value) {
      int sequence = 0;
      for (int at = FROM; at < TO; at++) {
        sequence = 10 * sequence + value[at] - '0';
      }
      if (sequence < 0 || sequence >= count) {
        throw new IllegalStateException("Record " + sequence + " was read, but only " + count + " were written");
      }
      byte[] written = values[sequence % values.length];
      if (!Arrays.equals(key, key(sequence)) || !Arrays.equals(value, TO, value.length, written, TO, written.length)) {
        throw new IllegalStateException("Record " + sequence + " has another key or value than was written");
      }
      int expected = nextOfKey[sequence % KEYS];
      if (sequence != expected) {
        throw new IllegalStateException("Record " + sequence + " was read, but the next of its key is " + expected);
      }
      nextOfKey[sequence % KEYS] += KEYS;
      read++;
      return sequence;
    }
  }
}
