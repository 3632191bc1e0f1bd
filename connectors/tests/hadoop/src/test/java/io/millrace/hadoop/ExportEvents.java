package io.millrace.hadoop;

import java.io.IOException;
import org.apache.hadoop.conf.Configured;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.BytesWritable;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.Mapper;
import org.apache.hadoop.mapreduce.lib.output.FileOutputFormat;
import org.apache.hadoop.util.Tool;
import org.apache.hadoop.util.ToolRunner;

/** Writes each event as a line with its position. The shuffle sorts by position, which restores the order per key. */
public class ExportEvents extends Configured implements Tool {
  public static class ToText extends Mapper<EventPosition, BytesWritable, EventPosition, Text> {
    @Override
    protected void map(EventPosition position, BytesWritable event, Context context)
        throws IOException, InterruptedException {
      context.write(position, new Text(event.copyBytes()));
    }
  }

  Job createJob(String uri, String stream, String start, String end, String output) throws IOException {
    Job job = Job.getInstance(getConf(), "export events");
    job.setJarByClass(ExportEvents.class);
    job.setInputFormatClass(StreamInputFormat.class);
    StreamInputFormat.setStream(job, uri, stream);
    StreamInputFormat.setRange(job, start, end);
    job.setMapperClass(ToText.class);
    job.setOutputKeyClass(EventPosition.class);
    job.setOutputValueClass(Text.class);
    FileOutputFormat.setOutputPath(job, new Path(output));
    return job;
  }

  /** The arguments are URI SCOPE/STREAM START END OUTPUT. */
  @Override
  public int run(String[] args) throws Exception {
    return createJob(args[0], args[1], args[2], args[3], args[4]).waitForCompletion(true) ? 0 : 1;
  }

  public static void main(String[] args) throws Exception {
    System.exit(ToolRunner.run(new ExportEvents(), args));
  }
}
