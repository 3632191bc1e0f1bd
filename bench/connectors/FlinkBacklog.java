import io.millrace.flink.MillraceSource;
import org.apache.flink.api.common.JobExecutionResult;
import org.apache.flink.api.common.accumulators.LongCounter;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichFilterFunction;
import org.apache.flink.api.common.serialization.AbstractDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** Reads each stream in a streaming job. The arguments are URI PARALLELISM SCOPE/STREAM... */
public final class FlinkBacklog {
  public static void main(String[] args) throws Exception {
    for (int i = 2; i < args.length; i++) {
      StreamExecutionEnvironment env = StreamExecutionEnvironment.createLocalEnvironment(Integer.parseInt(args[1]));
      env.enableCheckpointing(1000);
      env.getConfig().enableObjectReuse();
      MillraceSource<byte[]> source = MillraceSource.<byte[]>builder().setUri(args[0]).setStream(args[i])
          .setOption("end", "latest").setOption("order", "none").setValueOnlyDeserializer(new Bytes()).build();
      env.fromSource(source, WatermarkStrategy.noWatermarks(), "backlog")
          .filter(new Count()).sinkTo(new DiscardingSink<>());
      JobExecutionResult result = env.execute();
      Long bytes = result.getAccumulatorResult("bytes");
      // The time leaves out the start of the cluster.
      System.out.printf("{\"event\":\"read\",\"bytes\":%d,\"ms\":%d}%n", bytes, result.getNetRuntime());
    }
  }

  private static final class Bytes extends AbstractDeserializationSchema<byte[]> {
    @Override
    public byte[] deserialize(byte[] event) {
      return event;
    }
  }

  private static final class Count extends RichFilterFunction<byte[]> {
    private final LongCounter bytes = new LongCounter();

    @Override
    public void open(OpenContext context) {
      getRuntimeContext().addAccumulator("bytes", bytes);
    }

    @Override
    public boolean filter(byte[] event) {
      bytes.add(event.length);
      return false;
    }
  }
}
