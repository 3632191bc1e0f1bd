package io.millrace.hadoop;

import java.io.Closeable;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.IOUtils;

/** Reads the bytes of a segment across its chunks. Follows a chunk that was replaced after the listing. */
final class SegmentInput implements Closeable {
  private final FileSystem fs;
  private final Path directory;
  private List<Chunk> chunks;
  private ChunkFile file;
  private ByteBuffer block = ByteBuffer.allocate(0);
  private long offset;

  SegmentInput(ArchiveSplit split, Configuration conf) throws IOException {
    directory = split.getPath();
    fs = directory.getFileSystem(conf);
    chunks = Chunk.current(split.chunks);
    offset = split.getStart();
  }

  /** The offset in the segment of the next byte. */
  long offset() {
    return offset;
  }

  void readFully(byte[] into, int length) throws IOException {
    for (int done = 0; done < length; ) {
      if (!block.hasRemaining()) block = withChunkAt(offset, chunk -> chunk.readBlock(offset));
      int count = Math.min(length - done, block.remaining());
      block.get(into, done, count);
      done += count;
      offset += count;
    }
  }

  /** Call it after a read. */
  boolean hasEnvelopes() {
    return file.hasEnvelopes();
  }

  interface Action<T> {
    T apply(ChunkFile chunk) throws IOException;
  }

  /** Runs an action on a chunk that holds the byte at this offset. */
  <T> T withChunkAt(long at, Action<T> action) throws IOException {
    while (true) {
      Chunk chunk = longestAt(at);
      try {
        if (file == null || file.chunk != chunk) {
          close();
          file = new ChunkFile(fs, chunk);
        }
        return action.apply(file);
      } catch (IOException error) {
        // File systems differ in what they throw for a file that is removed while it is open.
        if (fs.exists(chunk.path)) throw error;
        chunks = Chunk.current(listWithout(chunk));
      }
    }
  }

  private Chunk longestAt(long at) throws FileNotFoundException {
    Chunk longest = null;
    for (Chunk chunk : chunks)
      if (chunk.from <= at && at < chunk.end && (longest == null || chunk.end > longest.end)) longest = chunk;
    if (longest != null) return longest;
    throw new FileNotFoundException(String.format(
        "The chunk with offset %d of %s was removed after the job listed it. "
            + "If the stream was truncated or deleted, run the job again.",
        at, directory));
  }

  private List<Chunk> listWithout(Chunk removed) throws IOException {
    List<Chunk> listed = new ArrayList<>();
    if (!fs.exists(directory)) return listed;
    for (FileStatus status : fs.listStatus(directory)) {
      Chunk chunk = Chunk.parse(status.getPath());
      if (chunk != null && !chunk.path.getName().equals(removed.path.getName())) listed.add(chunk);
    }
    return listed;
  }

  @Override
  public void close() {
    IOUtils.closeStream(file);
    file = null;
  }
}
