package io.millrace.core;

import static io.millrace.core.Clients.assertFails;
import static io.millrace.core.Clients.open;
import static io.millrace.core.Clients.prepare;
import static io.millrace.core.Clients.readFromStart;
import static io.millrace.core.Clients.round;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.connectors.Cut;
import io.millrace.connectors.EventWriter;
import io.millrace.connectors.SegmentRange;
import io.millrace.connectors.SegmentReader;
import io.millrace.connectors.StreamClient;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import io.millrace.serializer.Envelope;
import io.millrace.serializer.EnvelopeSerializer;
import io.millrace.serializer.Header;
import io.pravega.client.stream.impl.UTF8StringSerializer;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class MetadataTest {
  private static final List<Header> HEADERS = List.of(new Header("trace", bytes("7")), new Header("trace", null));
  private static final Envelope FULL = new Envelope(bytes("ada"), HEADERS, 1000, bytes("1"));
  private static final Envelope TOMBSTONE = new Envelope(bytes("ada"), List.of(), 2000, null);

  private final TestServer server = TestServer.shared();

  @Test
  @DisplayName("metadata: the serializer reads envelopes and bare events, and refuses malformed and large ones")
  void serializer() {
    ByteBuffer packed = new EnvelopeSerializer().serialize(FULL);
    var values = EnvelopeSerializer.valuesOnly(new UTF8StringSerializer());
    assertEquals("1", values.deserialize(packed));
    assertEquals("bare", values.deserialize(values.serialize("bare")));
    for (int length = packed.limit() - 2; length >= 6; length--) {
      packed.limit(length);
      assertFails(() -> values.deserialize(packed), "malformed");
    }
    assertFails(new Envelope(new byte[65_537], List.of(), 0, null)::pack, "limit is 65536");
  }

  @Test
  @DisplayName("metadata: a time is an exact border, the same for start and end")
  void time() {
    for (TestStream stream : server.createWithMetadata()) {
      stream.writeNumbered(20, 20);
      stream.writeNumbered(20, 100);
      List<String> older = stream.written();
      Instant time = Instant.now().plusMillis(2);
      Await.until("the time has passed", () -> Instant.now().isAfter(time));
      List<String> newer = stream.writeNumbered(20, 100);
      try (StreamClient from = open(stream, "start", time.toString());
          StreamClient until = open(stream, "end", time.toString())) {
        Numbered.assertExactlyOnceInOrder(newer, readFromStart(from));
        Numbered.assertExactlyOnceInOrder(older, readFromStart(until));
      }
    }
  }

  @Test
  @DisplayName("metadata: in a stream that steps write, no stored time moves an event before the start")
  void steps() {
    TestStream input = server.createWithMetadata().get(0);
    TestStream output = server.createWithMetadata().get(0);
    input.writeNumbered(1, 1);
    server.copyWithSteps(input, output);
    Instant time;
    try (StreamClient client = open(output); EventWriter writer = client.writer()) {
      time = Instant.now();
      writer.write(new Envelope(null, List.of(), time.toEpochMilli() - 1, "later".getBytes(UTF_8)));
      writer.flush();
    }
    try (StreamClient client = open(output, "start", time.toString())) {
      assertTrue(readFromStart(client).contains("later"));
    }
  }

  @Test
  @DisplayName("metadata: adjacent periods have each event once, also through scales")
  void periods() {
    TestStream stream = server.createWithMetadata().get(0);
    Instant began = Instant.now().minusMillis(1);
    for (int segments : new int[] {3, 2, 4}) {
      for (int write = 0; write < 5; write++) stream.writeNumbered(20, 10);
      stream.scale(segments);
    }
    stream.writeNumbered(20, 10);
    Duration period = Duration.between(began, Instant.now()).dividedBy(8).plusMillis(1);
    List<String> events = new ArrayList<>();
    for (int nth = 0; nth < 8; nth++) {
      Instant start = began.plus(period.multipliedBy(nth));
      try (StreamClient client = open(stream, "start", start.toString(), "end", start.plus(period).toString())) {
        events.addAll(readFromStart(client));
      }
    }
    Numbered.assertExactlyOnceInOrder(stream.written(), events);
  }

  @Test
  @DisplayName("metadata: keys, headers, times and tombstones come back, and HTTP sees them")
  void roundTrip() {
    for (TestStream stream : server.createWithMetadata()) {
      try (StreamClient client = open(stream, "start", stream.head()); EventWriter writer = client.writer()) {
        List<Envelope> written = List.of(FULL, TOMBSTONE, FULL);
        written.forEach(writer::write);
        writer.flush();
        List<Envelope> read = new ArrayList<>();
        for (SegmentRange range : client.ranges(client.start(), client.tail())) {
          for (SegmentRange part : client.split(range, 1)) {
            try (SegmentReader reader = client.reader()) {
              reader.add(part);
              read.add(reader.poll(Duration.ofMinutes(1)).envelope(0));
            }
          }
        }
        assertArrayEquals(written.stream().map(Envelope::pack).toArray(), read.stream().map(Envelope::pack).toArray());
      }
      var first = server.get("/api/streams/" + stream.name() + "/events?limit=1");
      assertEquals("ada", first.get("key").getAsString());
      assertEquals("1970-01-01T00:00:01.000Z", first.get("time").getAsString());
    }
  }

  @Test
  @DisplayName("metadata: a key has the same partition for every writer, and keeps its order while the topic grows")
  void partitions() {
    TestStream topic = server.createStream("test/growing", "{\"partitions\":3}");
    List<String> written = new ArrayList<>();
    try (StreamClient client = open(topic); EventWriter writer = client.writer()) {
      for (int first : List.of(0, 3)) {
        if (first > 0) server.request("PATCH", "/api/streams/" + topic.name(), "{\"partitions\":7}");
        Cut before = client.tail();
        for (String event : round(first)) writer.write(Numbered.key(event), bytes(event));
        writer.flush();
        topic.write(round(first + 1), Numbered::key);
        var transaction = prepare(client, round(first + 2));
        client.commit(transaction);
        client.awaitCommitted(List.of(transaction));
        for (int i = 0; i < 3; i++) written.addAll(round(first + i));
        for (SegmentRange range : client.ranges(before, client.tail())) {
          List<String> events = Clients.read(client, List.of(range));
          assertEquals(3 * events.stream().map(Numbered::key).distinct().count(), events.size());
        }
      }
      Numbered.assertExactlyOnceInOrder(written, Clients.readFromStart(client));
      assertEquals(3, client.ranges(client.head()).get(9).predecessors().size());
    }
  }

  @Test
  @DisplayName("metadata: a plain stream refuses headers and unpacks nothing, and a compacted topic is refused")
  void refusals() {
    TestStream plain = server.createStream(1);
    try (StreamClient client = open(plain); EventWriter writer = client.writer()) {
      assertFails(() -> writer.write(FULL), "headers", "metadata: true");
      writer.write("ada", FULL.pack());
      writer.flush();
      assertArrayEquals(FULL.pack(), plain.readBytes().get(0));
      assertEquals(plain.read(), Clients.readFromStart(client));
    }
    assertFails(() -> open(server.createStream("test/latest", "{\"compact\":true}")), "compacted topic");
  }

  @Test
  @DisplayName("metadata: a user who may only write detects the kind of a stream, over TLS")
  void rights() {
    try (TestServer secure = TestServer.startSecure()) {
      secure.addUser("job", "the password of job", "write", "test");
      for (TestStream stream : secure.createWithMetadata()) {
        try (StreamClient client = open(stream, "username", "job", "password", "the password of job");
            EventWriter writer = client.writer()) {
          writer.write(FULL);
          writer.flush();
        }
        assertEquals(List.of("1"), stream.read());
      }
    }
  }

  private static byte[] bytes(String text) {
    return text.getBytes(UTF_8);
  }
}
