package io.millrace.beam;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import io.millrace.serializer.Envelope;
import io.millrace.serializer.Header;
import java.util.List;
import org.apache.beam.sdk.Pipeline;
import org.apache.beam.sdk.coders.StringUtf8Coder;
import org.apache.beam.sdk.testing.PAssert;
import org.apache.beam.sdk.transforms.Create;
import org.apache.beam.sdk.transforms.Reify;
import org.apache.beam.sdk.values.TimestampedValue;
import org.joda.time.Duration;
import org.joda.time.Instant;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(300)
class MetadataTest {
  @Test
  @DisplayName("beam: records have keys, headers and times, and a read skips tombstones unless it asks for them")
  void records() {
    for (TestStream stream : TestServer.shared().createWithMetadata()) {
      Pipeline writing = Pipelines.create();
      writing.apply(Create.of("ada", "gone"))
          .apply(MillraceIO.<String>write().withOptions(stream.options()).withRecordFn(MetadataTest::eventOf));
      Pipelines.finish(writing, writing.run());

      Pipeline reading = Pipelines.create();
      MillraceIO.Read<String> values = Pipelines.read(stream).withEnd("latest");
      PAssert.that(reading.apply("Values", values.withCreateTime(Duration.ZERO)).apply(Reify.timestamps()))
          .containsInAnyOrder(List.of(TimestampedValue.of("1", new Instant(1500))));
      PAssert.that(reading.apply("All", values.withTombstones().withParseFn(MetadataTest::show, StringUtf8Coder.of())))
          .containsInAnyOrder("ada trace 1500", "gone trace 1500");
      Pipelines.finish(reading, reading.run());
    }
  }

  private static Envelope eventOf(String key) {
    byte[] value = key.equals("gone") ? null : "1".getBytes(UTF_8);
    return new Envelope(key.getBytes(UTF_8), List.of(new Header("trace", null)), 1500, value);
  }

  private static String show(MillraceRecord event) {
    return new String(event.getKey(), UTF_8) + " " + event.getHeaders().get(0).key() + " " + event.getTimestamp();
  }
}
