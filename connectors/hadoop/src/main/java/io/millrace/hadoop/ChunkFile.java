package io.millrace.hadoop;

import io.airlift.compress.MalformedInputException;
import io.airlift.compress.zstd.ZstdDecompressor;
import java.io.Closeable;
import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.zip.CRC32;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.io.IOUtils;

/** An open chunk. It returns only bytes whose checksum is right. See docs/formats/chunks.md. */
final class ChunkFile implements Closeable {
  private static final int MAGIC = 0x4d52434b; // MRCK
  private static final int VERSION = 2;
  private static final int ENVELOPES = 2;
  private static final int HEADER_BYTES = 64;
  private static final int BLOCK_BYTES = 65_536;
  private static final int CRC_BYTES = 4;
  private static final int ENTRY_BYTES = 16;

  final Chunk chunk;
  private final FSDataInputStream in;
  private final ByteBuffer header = ByteBuffer.allocate(HEADER_BYTES);
  private final ByteBuffer index;
  private final ByteBuffer stored = ByteBuffer.allocate(BLOCK_BYTES);
  private final byte[] decompressed = new byte[BLOCK_BYTES];
  private final ZstdDecompressor zstd = new ZstdDecompressor();

  ChunkFile(FileSystem fs, Chunk chunk) throws IOException {
    this.chunk = chunk;
    in = fs.open(chunk.path);
    try {
      readHeader();
      index = ByteBuffer.allocate(ENTRY_BYTES * (int) ((chunk.to - chunk.from + BLOCK_BYTES - 1) / BLOCK_BYTES));
      read(HEADER_BYTES, index, index.capacity());
    } catch (IOException error) {
      IOUtils.closeStream(in);
      throw error;
    }
  }

  /** Whether its stream has {@code metadata: true}. */
  boolean hasEnvelopes() {
    return (header.getShort(6) & ENVELOPES) != 0;
  }

  /** No event of the chunk arrived before this time, in milliseconds since 1970. */
  long firstMs() {
    return header.getLong(48) >>> 16;
  }

  /** No event of the chunk arrived after this time. */
  long lastMs() {
    return header.getLong(54) >>> 16;
  }

  /** Returns the bytes from an offset of the segment to the end of its block. They are valid until the next call. */
  ByteBuffer readBlock(long offset) throws IOException {
    int number = (int) ((offset - chunk.from) / BLOCK_BYTES);
    long start = chunk.from + (long) number * BLOCK_BYTES;
    int length = (int) Math.min(BLOCK_BYTES, chunk.to - start);
    int entry = number * ENTRY_BYTES;
    int position = index.getInt(entry);
    int storedLength = index.getInt(entry + 4);
    boolean isPossible = position > 0 && position <= HEADER_BYTES + index.capacity() + start - chunk.from
        && storedLength > 0 && storedLength <= length
        && index.getInt(entry + 8) == length;
    if (!isPossible) throw corrupt("block " + number + " has an invalid entry in the index");
    read(position, stored, storedLength);
    CRC32 crc = new CRC32();
    crc.update(header.array(), 8, 16);
    crc.update(ByteBuffer.allocate(12).putLong(start).putInt(length).array());
    crc.update(stored.array(), 0, storedLength);
    if ((int) crc.getValue() != index.getInt(entry + 12)) throw corrupt("block " + number + " fails its checksum");
    byte[] block = storedLength == length ? stored.array() : decompress(number, storedLength, length);
    return ByteBuffer.wrap(block, (int) (offset - start), (int) (Math.min(start + length, chunk.end) - offset));
  }

  private byte[] decompress(int number, int storedLength, int length) throws IOException {
    try {
      if (zstd.decompress(stored.array(), 0, storedLength, decompressed, 0, length) == length) return decompressed;
    } catch (MalformedInputException error) {
      throw new IOException(corrupt("block " + number + " is not valid zstd").getMessage(), error);
    }
    throw corrupt("block " + number + " decompresses to too few bytes");
  }

  private void readHeader() throws IOException {
    read(0, header, HEADER_BYTES);
    CRC32 crc = new CRC32();
    crc.update(header.array(), 0, HEADER_BYTES - CRC_BYTES);
    if (header.getInt(0) != MAGIC || (int) crc.getValue() != header.getInt(HEADER_BYTES - CRC_BYTES))
      throw corrupt("its header fails its checksum");
    if (header.getShort(4) != VERSION)
      throw new IOException(String.format(
          "Chunk %s has format version %d, but this connector reads version %d. Upgrade millrace-hadoop.",
          chunk.path, header.getShort(4), VERSION));
    boolean matchesName = (header.getShort(6) & ~ENVELOPES) == (chunk.continues ? 1 : 0)
        && header.getLong(16) == chunk.segmentId
        && header.getLong(24) == chunk.from
        && header.getLong(32) == chunk.to;
    if (!matchesName) throw corrupt("its header belongs to a chunk of another name");
  }

  private void read(long position, ByteBuffer into, int length) throws IOException {
    try {
      // A positioned read would cost one S3 request for each block.
      if (in.getPos() != position) in.seek(position);
      in.readFully(into.array(), 0, length);
    } catch (EOFException error) {
      throw new IOException(corrupt("it is shorter than its name says").getMessage(), error);
    }
  }

  private IOException corrupt(String reason) {
    return new IOException("Chunk " + chunk.path + " is corrupt: " + reason + ". Restore it from a copy of the archive.");
  }

  @Override
  public void close() throws IOException {
    in.close();
  }
}
