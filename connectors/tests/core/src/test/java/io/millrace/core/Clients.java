package io.millrace.core;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeout;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.connectors.Batch;
import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.SegmentRange;
import io.millrace.connectors.SegmentReader;
import io.millrace.connectors.StreamClient;
import io.millrace.connectors.Transaction;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.function.Executable;

final class Clients {
  private Clients() {}

  static StreamClient open(TestStream stream, String... options) {
    return StreamClient.open(Options.of(stream.options(options)));
  }

  /** Reads the ranges one after the other. */
  static List<String> read(StreamClient client, List<SegmentRange> ranges) {
    List<String> events = new ArrayList<>();
    try (SegmentReader reader = client.reader()) {
      for (SegmentRange range : ranges) {
        reader.add(range);
        Batch batch;
        do {
          batch = reader.poll(Duration.ofMinutes(2));
          events.addAll(events(batch));
        } while (!batch.isLast());
      }
    }
    return events;
  }

  static List<String> readFromStart(StreamClient client) {
    return read(client, client.ranges(client.start(), client.end().orElseGet(client::tail)));
  }

  static List<String> events(Batch batch) {
    return IntStream.range(0, batch.size()).mapToObj(i -> new String(batch.event(i), UTF_8)).toList();
  }

  /** One event with this number for each of 16 keys. */
  static List<String> round(int number) {
    return IntStream.range(0, 16).mapToObj(key -> Numbered.event("key-" + key, number)).toList();
  }

  static PreparedTransaction prepare(StreamClient client, List<String> events) {
    try (Transaction transaction = client.begin()) {
      for (String event : events) transaction.write(Numbered.key(event), event.getBytes(UTF_8));
      return transaction.prepare();
    }
  }

  /** The failure must come before the client's retries would have ended. */
  static void assertFails(Executable action, String... parts) {
    String message =
        assertTimeout(Duration.ofSeconds(45), () -> assertThrows(RuntimeException.class, action)).getMessage();
    for (String part : parts) assertTrue(message.contains(part), () -> "Expected " + part + " in: " + message);
  }
}
