package io.millrace.beam;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.beam.sdk.Pipeline;
import org.apache.beam.sdk.options.Default;
import org.apache.beam.sdk.options.PipelineOptions;
import org.apache.beam.sdk.options.PipelineOptionsFactory;
import org.apache.beam.sdk.transforms.Count;
import org.apache.beam.sdk.transforms.MapElements;
import org.apache.beam.sdk.transforms.windowing.FixedWindows;
import org.apache.beam.sdk.transforms.windowing.Window;
import org.apache.beam.sdk.values.KV;
import org.apache.beam.sdk.values.TypeDescriptors;
import org.joda.time.Duration;
import org.joda.time.Instant;

/** The example of docs/guide/beam.md. Counts orders such as {@code 2026-01-31T10:00:05Z,Oslo} by city and minute. */
public final class OrdersPerMinute {
  public interface ExampleOptions extends PipelineOptions {
    @Default.String("tcp://localhost:9090")
    String getUri();

    void setUri(String uri);
  }

  private OrdersPerMinute() {}

  public static void main(String[] args) {
    ExampleOptions options = PipelineOptionsFactory.fromArgs(args).as(ExampleOptions.class);
    Pipeline pipeline = Pipeline.create(options);
    pipeline
        .apply(MillraceIO.readStrings()
            .withUri(options.getUri())
            .withStream("shop/orders")
            .withTimestampFn(order -> Instant.parse(order.split(",")[0]), Duration.standardSeconds(10)))
        .apply(MapElements.into(TypeDescriptors.strings()).via(order -> order.split(",")[1]))
        .apply(Window.into(FixedWindows.of(Duration.standardMinutes(1))))
        .apply(Count.perElement())
        .apply(MillraceIO.<KV<String, Long>>write()
            .withUri(options.getUri())
            .withStream("shop/orders-per-minute")
            .withRoutingKeyFn(KV::getKey)
            .withFormatFn(count -> (count.getKey() + "," + count.getValue()).getBytes(UTF_8))
            .withExactlyOnce());
    pipeline.run().waitUntilFinish();
  }
}
