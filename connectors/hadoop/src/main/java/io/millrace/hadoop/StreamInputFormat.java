package io.millrace.hadoop;

import io.millrace.connectors.Cut;
import io.millrace.connectors.MillraceException;
import io.millrace.connectors.Options;
import io.millrace.connectors.SegmentRange;
import io.millrace.connectors.StreamClient;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.io.BytesWritable;
import org.apache.hadoop.mapreduce.InputFormat;
import org.apache.hadoop.mapreduce.InputSplit;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.JobContext;
import org.apache.hadoop.mapreduce.RecordReader;
import org.apache.hadoop.mapreduce.TaskAttemptContext;

/**
 * Reads the events between two positions of a stream through the server, whether or not they are archived. Records are
 * those of {@link ArchiveInputFormat}. The bounds are fixed at submission, so a retried task reads the same events.
 *
 * <p>Each of the connectors' {@link Options} is a setting with the prefix {@code millrace.}, such as
 * {@code millrace.start}. Needs Java 11.
 */
public class StreamInputFormat extends InputFormat<EventPosition, BytesWritable> {
  /** The size of a split in bytes, or with a suffix such as {@code 64m}. Default: 128 MiB. */
  public static final String SPLIT_SIZE = "millrace.split-size";

  private static final String PREFIX = "millrace.";

  /**
   * Sets the job's input.
   *
   * @param uri the server, such as {@code tcp://millrace:9090}
   * @param stream {@code SCOPE/STREAM}
   */
  public static void setStream(Job job, String uri, String stream) {
    job.getConfiguration().set(PREFIX + Options.URI, uri);
    job.getConfiguration().set(PREFIX + Options.STREAM, stream);
  }

  /**
   * Sets the bounds. Each is a stream cut as text, an ISO 8601 time, {@code earliest} or {@code latest}. By default the
   * job reads from {@code earliest} to {@code latest}.
   */
  public static void setRange(Job job, String start, String end) {
    job.getConfiguration().set(PREFIX + Options.START, start);
    job.getConfiguration().set(PREFIX + Options.END, end);
  }

  /** @throws IOException if a setting is invalid, the stream does not exist, or a segment of the range was deleted */
  @Override
  public List<InputSplit> getSplits(JobContext job) throws IOException {
    long splitBytes = job.getConfiguration().getLongBytes(SPLIT_SIZE, 128 << 20);
    if (splitBytes <= 0) throw new IOException(SPLIT_SIZE + " is " + splitBytes + ". Set it to a size such as 64m.");
    try (StreamClient client = open(job.getConfiguration())) {
      Cut start = client.start();
      List<InputSplit> splits = new ArrayList<>();
      for (SegmentRange range : client.ranges(start, client.end().orElseGet(client::tail)))
        for (SegmentRange part : client.split(range, splitBytes)) splits.add(new StreamSplit(part));
      return splits;
    } catch (MillraceException | IllegalArgumentException error) {
      throw new IOException(error.getMessage(), error);
    }
  }

  @Override
  public RecordReader<EventPosition, BytesWritable> createRecordReader(InputSplit split, TaskAttemptContext context) {
    return new StreamRecordReader();
  }

  static StreamClient open(Configuration conf) throws IOException {
    Map<String, String> values = new HashMap<>(conf.getPropsWithPrefix(PREFIX));
    // A credential provider keeps the password out of the job's configuration file.
    char[] password = conf.getPassword(PREFIX + Options.PASSWORD);
    if (password != null) values.put(Options.PASSWORD, new String(password));
    return StreamClient.open(Options.of(values));
  }
}
