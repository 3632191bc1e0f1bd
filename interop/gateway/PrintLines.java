import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.LongWritable;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.mapred.*;
import org.apache.hadoop.util.GenericOptionsParser;

/** Reads a directory with TextInputFormat, in more splits than it has files. Prints the splits, and then every line. */
public class PrintLines {
  public static void main(String[] args) throws Exception {
    JobConf job = new JobConf();
    FileInputFormat.setInputPaths(job, new Path(new GenericOptionsParser(job, args).getRemainingArgs()[0]));
    TextInputFormat format = new TextInputFormat();
    format.configure(job);
    InputSplit[] splits = format.getSplits(job, 20);
    StringBuilder out = new StringBuilder(splits.length + "\n");
    for (InputSplit split : splits) {
      try (RecordReader<LongWritable, Text> reader = format.getRecordReader(split, job, Reporter.NULL)) {
        Text line = new Text();
        while (reader.next(new LongWritable(), line)) out.append(line).append('\n');
      }
    }
    System.out.print(out);
  }
}
