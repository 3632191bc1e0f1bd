package io.millrace.flink.examples;

import io.millrace.flink.MillraceSource;
import java.time.Duration;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.windowing.assigners.TumblingEventTimeWindows;

/** Prints the visits of each page per minute, up to the newest event of web/pages. */
public final class CountVisits {
  private CountVisits() {}

  /** Takes the address of Millrace. A visit is the text {@code PAGE,MILLISECONDS}. */
  public static void main(String[] args) throws Exception {
    StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
    env.enableCheckpointing(1000);

    MillraceSource<String> source = MillraceSource.<String>builder()
        .setUri(args[0])
        .setStream("web/pages")
        .setEnd("latest")
        .setValueOnlyDeserializer(new SimpleStringSchema())
        .build();

    WatermarkStrategy<String> times = WatermarkStrategy.<String>forBoundedOutOfOrderness(Duration.ofSeconds(5))
        .withTimestampAssigner((visit, none) -> Long.parseLong(visit.split(",")[1]))
        .withIdleness(Duration.ofMinutes(1));
    DataStream<String> visits = env.fromSource(source, times, "visits");

    visits
        .map(visit -> Tuple2.of(visit.split(",")[0], 1), Types.TUPLE(Types.STRING, Types.INT))
        .keyBy(count -> count.f0)
        .window(TumblingEventTimeWindows.of(Duration.ofMinutes(1)))
        .sum(1)
        .print();
    env.execute("count visits");
  }
}
