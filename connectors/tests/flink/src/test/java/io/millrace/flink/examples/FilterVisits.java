package io.millrace.flink.examples;

import io.millrace.flink.MillraceSink;
import io.millrace.flink.MillraceSource;
import io.millrace.flink.ParallelismFollower;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Copies the visits of people from web/visits to web/people, with one worker for each segment of web/visits. */
public final class FilterVisits {
  private FilterVisits() {}

  /** Takes the addresses of Millrace and of Flink's REST API. A visit is the text {@code USER:PAGE}. */
  public static void main(String[] args) throws Exception {
    String uri = args[0];
    StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
    env.enableCheckpointing(1000);

    MillraceSource<String> source = MillraceSource.<String>builder()
        .setUri(uri)
        .setStream("web/visits")
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();
    DataStream<String> visits = env.fromSource(source, WatermarkStrategy.noWatermarks(), "visits").uid("visits");

    visits.keyBy(FilterVisits::user)
        .filter(visit -> !user(visit).startsWith("bot"))
        .sinkTo(MillraceSink.<String>builder()
            .setUri(uri)
            .setStream("web/people")
            .setSerializer(new SimpleStringSchema())
            .setRoutingKey(FilterVisits::user)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .build());
    JobClient job = env.executeAsync("filter visits");

    new ParallelismFollower(Map.of(
        "uri", uri,
        "stream", "web/visits",
        "rest-uri", args[1],
        "job", job.getJobID().toString(),
        "max-parallelism", "4")).run();
  }

  private static String user(String visit) {
    return visit.substring(0, visit.indexOf(':'));
  }
}
