package millrace.bench;

import java.util.Map;
import java.util.function.BiConsumer;
import java.util.function.IntConsumer;

/** A library that writes and reads one topic. */
interface Client {
  int PARTITIONS = 8;

  /** {@code acknowledged} gets the sequence of each stored record, on one thread of the client. */
  Writer writer(Map<String, String> settings, IntConsumer acknowledged);

  /** Reads all partitions from their first records, without a group. */
  Reader reader();

  interface Writer extends AutoCloseable {
    /** Waits while the client's buffer is full. */
    void send(int sequence, byte[] key, byte[] value);

    /** Waits for all acknowledgements, and throws if a record has failed. */
    void flush();

    @Override
    void close();
  }

  interface Reader extends AutoCloseable {
    /** Passes on the keys and values of some records. Returns their number, which is 0 after the timeout. */
    int poll(int timeoutMs, BiConsumer<byte[], byte[]> each);

    @Override
    void close();
  }
}
