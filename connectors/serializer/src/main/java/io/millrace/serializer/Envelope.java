package io.millrace.serializer;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** An event with its key, headers and time. It does not copy its arrays. docs/formats/envelopes.md has the encoding. */
public final class Envelope {
  public static final long NO_TIMESTAMP = -1;
  /** The limit for the key and the headers together. Each header counts 8 more bytes. */
  public static final int METADATA_BYTES_MAX = 64 << 10;

  private static final byte[] MAGIC = {(byte) 0xff, 'M', 'R', 'E', (byte) 0xfe, 1};
  private static final int FIXED_BYTES = 23;
  private static final int ABSENT = -1;
  private static final long TIMESTAMP_MAX = 8_640_000_000_000_000L;

  private final byte[] key;
  private final List<Header> headers;
  private final long timestamp;
  private final byte[] value;

  /**
   * @param key null for none
   * @param timestamp in milliseconds since 1970, or {@link #NO_TIMESTAMP}
   * @param value null for a tombstone
   */
  public Envelope(byte[] key, List<Header> headers, long timestamp, byte[] value) {
    this.key = key;
    this.headers = List.copyOf(headers);
    this.timestamp = timestamp;
    this.value = value;
  }

  /** A value without a key, headers or a time. */
  public static Envelope of(byte[] value) {
    return new Envelope(null, List.of(), NO_TIMESTAMP, value);
  }

  /** The routing key for {@code writeEvent} that puts a key where all other writers put it, also if it is not UTF-8. */
  public static String routingKeyOf(byte[] key) {
    String text = new String(key, UTF_8);
    boolean isText = text.indexOf(0xfffd) < 0 || Arrays.equals(key, text.getBytes(UTF_8));
    return isText ? text : Character.MIN_HIGH_SURROGATE + new String(key, ISO_8859_1);
  }

  /** Null if the event has none. */
  public byte[] key() {
    return key;
  }

  public List<Header> headers() {
    return headers;
  }

  /** In milliseconds since 1970, or {@link #NO_TIMESTAMP}. */
  public long timestamp() {
    return timestamp;
  }

  /** Null for a tombstone. */
  public byte[] value() {
    return value;
  }

  /**
   * The payload of an event. Without a timestamp, it gets the present time.
   *
   * @throws IllegalArgumentException above {@link #METADATA_BYTES_MAX}, or for a time before 1970
   */
  public byte[] pack() {
    if (timestamp < NO_TIMESTAMP || timestamp > TIMESTAMP_MAX)
      throw new IllegalArgumentException("An event has the timestamp " + timestamp + ". Use milliseconds since 1970");
    byte[][] names = new byte[headers.size()][];
    long headersBytes = 0;
    for (int i = 0; i < names.length; i++) {
      names[i] = headers.get(i).key().getBytes(UTF_8);
      headersBytes += 8L + names[i].length + sizeOf(headers.get(i).value());
    }
    long metadataBytes = sizeOf(key) + headersBytes;
    if (metadataBytes > METADATA_BYTES_MAX)
      throw new IllegalArgumentException("The key and headers of an event have " + metadataBytes
          + " bytes, but the limit is " + METADATA_BYTES_MAX + ". Move large data to the value");
    ByteBuffer out = ByteBuffer.allocate(FIXED_BYTES + (int) metadataBytes + sizeOf(value));
    out.put(MAGIC).put((byte) (value == null ? 1 : 0));
    out.putDouble(timestamp == NO_TIMESTAMP ? System.currentTimeMillis() : timestamp);
    out.putInt(key == null ? ABSENT : key.length).putInt((int) headersBytes);
    if (key != null) out.put(key);
    for (int i = 0; i < names.length; i++) {
      byte[] content = headers.get(i).value();
      out.putInt(names[i].length).putInt(content == null ? ABSENT : content.length).put(names[i]);
      if (content != null) out.put(content);
    }
    if (value != null) out.put(value);
    return out.array();
  }

  /**
   * Copies an event out of the buffer's remaining bytes. A payload that is no envelope is all value.
   *
   * @throws IllegalArgumentException if the payload begins as an envelope, and is malformed
   */
  public static Envelope unpack(ByteBuffer payload) {
    ByteBuffer in = payload.slice();
    for (int i = 0; i < MAGIC.length; i++)
      if (i == in.limit() || in.get(i) != MAGIC[i]) return of(take(in, in.remaining()));
    require(in.remaining() >= FIXED_BYTES);
    byte tombstone = in.position(MAGIC.length).get();
    double time = in.getDouble();
    int keyBytes = in.getInt();
    int headersBytes = in.getInt();
    byte[] key = take(in, keyBytes);
    require(time % 1 == 0 && headersBytes >= 0 && headersBytes <= in.remaining());
    List<Header> headers = new ArrayList<>();
    for (in.limit(in.position() + headersBytes); in.hasRemaining(); ) {
      require(in.remaining() >= 8);
      int nameBytes = in.getInt();
      int valueBytes = in.getInt();
      require(nameBytes >= 0);
      headers.add(new Header(new String(take(in, nameBytes), UTF_8), take(in, valueBytes)));
    }
    in.limit(in.capacity());
    require(tombstone == 0 || (tombstone == 1 && !in.hasRemaining()));
    return new Envelope(key, headers, (long) time, take(in, tombstone == 1 ? ABSENT : in.remaining()));
  }

  private static byte[] take(ByteBuffer in, int length) {
    if (length == ABSENT) return null;
    require(length >= 0 && length <= in.remaining());
    byte[] bytes = new byte[length];
    in.get(bytes);
    return bytes;
  }

  private static int sizeOf(byte[] bytes) {
    return bytes == null ? 0 : bytes.length;
  }

  private static void require(boolean isWellFormed) {
    if (!isWellFormed) throw new IllegalArgumentException("The envelope with the event's key and headers is malformed");
  }
}
