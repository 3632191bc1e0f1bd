package io.millrace.flink.examples;

import io.millrace.flink.MillraceSink;
import io.millrace.flink.MillraceSource;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Copies events such as {@code alice:tea} exactly once. Arguments: the server's address, the input and the output. */
public final class CopyOrders {
  private CopyOrders() {}

  public static void main(String[] args) throws Exception {
    String uri = args[0];
    String output = args[2];
    StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
    MillraceSource<String> source = MillraceSource.<String>builder()
        .setUri(uri)
        .setStream(args[1])
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();
    DataStream<String> orders = env.fromSource(source, WatermarkStrategy.noWatermarks(), "orders");

    env.enableCheckpointing(1000);
    MillraceSink<String> sink = MillraceSink.<String>builder()
        .setUri(uri)
        .setStream(output)
        .setSerializer(new SimpleStringSchema())
        .setRoutingKey(CopyOrders::customer)
        .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
        .build();
    orders.keyBy(CopyOrders::customer).sinkTo(sink).uid("copy");
    env.execute();
  }

  private static String customer(String order) {
    return order.substring(0, order.indexOf(':'));
  }
}
