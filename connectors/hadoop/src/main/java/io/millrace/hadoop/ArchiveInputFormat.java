package io.millrace.hadoop;

import io.millrace.connectors.Options;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.format.DateTimeParseException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;
import org.apache.hadoop.io.BytesWritable;
import org.apache.hadoop.mapreduce.InputSplit;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.JobContext;
import org.apache.hadoop.mapreduce.RecordReader;
import org.apache.hadoop.mapreduce.TaskAttemptContext;
import org.apache.hadoop.mapreduce.lib.input.FileInputFormat;
import org.apache.hadoop.mapreduce.security.TokenCache;

/**
 * Reads streams from a Millrace archive on any Hadoop file system, without a Millrace server. Each input path is the
 * directory of a stream, {@code ARCHIVE/streams/SCOPE/STREAM}. The key is the event's position and the value is its
 * bytes. Both objects are reused for the next event.
 *
 * <p>A wrong path or a gap in a segment fails the job at submission. A corrupt chunk fails the task that reads it.
 */
public class ArchiveInputFormat extends FileInputFormat<EventPosition, BytesWritable> {
  /** Skips chunks whose events all arrived before this time, such as {@code 2026-01-31T00:00:00Z}. */
  public static final String FROM = "millrace.archive.from";
  /** Skips chunks whose events all arrived at or after this time. */
  public static final String UNTIL = "millrace.archive.until";
  /** If true, a gap in a segment is logged and does not fail the job. */
  public static final String SKIP_GAPS = "millrace.archive.skip-gaps";

  private static final String ORDER_LOGS = "_kafka";

  /**
   * Adds a stream to the job's input.
   *
   * @param archive the root of the archive, such as {@code hdfs://namenode/millrace} or {@code s3a://bucket/prefix}
   * @param stream {@code SCOPE/STREAM}
   * @throws IllegalArgumentException if the stream's name has another form
   */
  public static void addStream(Job job, Path archive, String stream) throws IOException {
    if (!stream.matches("[^/]+/[^/]+"))
      throw new IllegalArgumentException("'" + stream + "' is not the name of a stream. Use SCOPE/STREAM, such as shop/orders.");
    addInputPath(job, new Path(archive, ("streams/" + Options.storedName(stream)).replace("/.", "/%2E")));
  }

  /** Reads only the chunks that can hold events that arrived from {@code from} to before {@code until}. Null means no bound. */
  public static void setTimeRange(Job job, Instant from, Instant until) {
    Configuration conf = job.getConfiguration();
    conf.set(FROM, from == null ? "" : from.toString());
    conf.set(UNTIL, until == null ? "" : until.toString());
  }

  @Override
  public List<InputSplit> getSplits(JobContext job) throws IOException {
    Configuration conf = job.getConfiguration();
    Path[] streams = getInputPaths(job);
    if (streams.length == 0) throw new IOException("The job has no stream to read. Call ArchiveInputFormat.addStream().");
    Long fromMs = timeOf(conf, FROM);
    Long untilMs = timeOf(conf, UNTIL);
    if (fromMs != null && untilMs != null && fromMs >= untilMs) throw new IOException(FROM + " must be before " + UNTIL + ".");
    TokenCache.obtainTokensForNamenodes(job.getCredentials(), streams, conf);
    List<InputSplit> all = new ArrayList<>();
    for (Path stream : streams) {
      for (SegmentListing segment : list(stream.getFileSystem(conf), stream)) {
        List<ArchiveSplit> splits = segment.splits(conf.getBoolean(SKIP_GAPS, false));
        if (fromMs != null) splits = splits.subList(search(splits, conf, chunk -> chunk.lastMs() >= fromMs, true), splits.size());
        if (untilMs != null) splits = splits.subList(0, search(splits, conf, chunk -> chunk.firstMs() >= untilMs, false));
        all.addAll(splits);
      }
    }
    return all;
  }

  @Override
  public RecordReader<EventPosition, BytesWritable> createRecordReader(InputSplit split, TaskAttemptContext context) {
    return new ArchiveRecordReader();
  }

  /** Returns the segments by ascending epoch. */
  private static Collection<SegmentListing> list(FileSystem fs, Path stream) throws IOException {
    if (stream.getName().endsWith(ORDER_LOGS))
      throw new IOException(stream + " holds the batches of a topic, and no events. Use StreamInputFormat.");
    Map<String, SegmentListing> segments = new TreeMap<>();
    if (fs.exists(stream)) {
      for (RemoteIterator<LocatedFileStatus> files = fs.listFiles(stream, true); files.hasNext(); ) {
        LocatedFileStatus file = files.next();
        Chunk chunk = Chunk.parse(file.getPath());
        if (chunk == null) continue;
        Path directory = chunk.path.getParent();
        if (directory.depth() != fs.makeQualified(stream).depth() + 1)
          throw new IOException(stream + " is not the directory of a stream. Use one such as " + directory.getParent() + ".");
        segments.computeIfAbsent(directory.getName(), name -> new SegmentListing()).add(chunk, file.getBlockLocations());
      }
    }
    if (!segments.isEmpty()) return segments.values();
    if (fs.exists(stream.suffix(ORDER_LOGS)))
      throw new IOException(stream + " has no chunks, but Kafka's batches are archived beside it. "
          + "ArchiveInputFormat cannot read a topic. Use StreamInputFormat.");
    throw new FileNotFoundException(stream + " has no chunks. Check the archive's path and the stream's name. "
        + "If they are right, no event of the stream is archived yet.");
  }

  /**
   * Returns the index of the first split whose first or last chunk passes the test. Events arrive in the order of their
   * offsets, so a binary search needs only a few headers.
   */
  private static int search(List<ArchiveSplit> splits, Configuration conf, SegmentInput.Action<Boolean> test, boolean atEnd)
      throws IOException {
    int low = 0;
    int high = splits.size();
    while (low < high) {
      int middle = (low + high) >>> 1;
      ArchiveSplit split = splits.get(middle);
      try (SegmentInput input = new SegmentInput(split, conf)) {
        if (input.withChunkAt(atEnd ? split.getEnd() - 1 : split.getStart(), test)) high = middle;
        else low = middle + 1;
      }
    }
    return low;
  }

  private static Long timeOf(Configuration conf, String name) throws IOException {
    String text = conf.getTrimmed(name, "");
    try {
      return text.isEmpty() ? null : OffsetDateTime.parse(text).toInstant().toEpochMilli();
    } catch (DateTimeParseException error) {
      throw new IOException(name + " is '" + text + "'. Use a time with a zone, such as 2026-01-31T00:00:00Z.", error);
    }
  }
}
