package io.millrace.hadoop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.connectors.Options;
import io.millrace.connectors.StreamClient;
import io.millrace.kit.Await;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.io.File;
import java.io.IOException;
import java.util.List;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.BytesWritable;
import org.apache.hadoop.mapreduce.InputFormat;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.TaskAttemptID;
import org.apache.hadoop.mapreduce.task.TaskAttemptContextImpl;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(180)
class MetadataTest {
  @Test
  @DisplayName("hadoop: both input formats unpack envelopes and skip tombstones, and that of the archive refuses a topic")
  void envelopes(@TempDir File archive) throws Exception {
    try (TestServer server = TestServer.start("--archive", "file://" + archive)) {
      for (TestStream stream : server.createWithMetadata()) {
        server.request("PATCH", "/api/streams/" + stream.name(), "{\"tiering\":{\"archiveAfterMs\":1000}}");
        try (StreamClient client = StreamClient.open(Options.of(stream.options())); var writes = client.begin()) {
          writes.write("ada", null);
          writes.write("ada", "1".getBytes(UTF_8));
          var prepared = writes.prepare();
          client.commit(prepared);
          client.awaitCommitted(List.of(prepared));
        }
        Job job = Job.getInstance();
        StreamInputFormat.setStream(job, server.uri(), stream.name());
        assertEquals("ada=1", outcome(new StreamInputFormat(), job));
        ArchiveInputFormat.addStream(job, new Path(archive.toURI()), stream.name());
        String expected = stream.name().contains("topic") ? ".*cannot read a topic.*" : "ada=1";
        Await.until("the archive gives " + expected, () -> outcome(new ArchiveInputFormat(), job).matches(expected));
      }
    }
  }

  /** The events, or the error. */
  private static String outcome(InputFormat<EventPosition, BytesWritable> format, Job job) {
    StringBuilder events = new StringBuilder();
    var context = new TaskAttemptContextImpl(job.getConfiguration(), new TaskAttemptID());
    try {
      for (var split : format.getSplits(job)) {
        try (var reader = format.createRecordReader(split, context)) {
          for (reader.initialize(split, context); reader.nextKeyValue(); ) {
            events.append(new String(reader.getCurrentKey().getEnvelope().key(), UTF_8)).append('=');
            events.append(new String(reader.getCurrentValue().copyBytes(), UTF_8));
          }
        }
      }
      return events.toString();
    } catch (IOException | InterruptedException error) {
      return error.toString();
    }
  }
}
