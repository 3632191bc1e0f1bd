package io.millrace.connectors;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.gson.JsonObject;
import io.millrace.kit.Await;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

class PositionTest {
  private TestServer server = TestServer.shared();

  @Test
  @DisplayName("position: a job shows with its lag, also after a scale, a restore and the deletion of its group")
  void showsLag() {
    TestStream stream = server.createStream(2);
    stream.writeNumbered(20, 100);
    Cut early = Cut.parse(stream.name(), stream.tail());
    stream.writeNumbered(20, 30);
    try (StreamClient client = StreamClient.open(Options.of(stream.options("group", "totals")))) {
      client.reportPosition(early);
      awaitLag("totals", 30);
      String metrics = server.request("GET", "/metrics", null);
      assertTrue(metrics.contains("millrace_group_lag_events{scope=\"test\",group=\"totals\"} 30\n"), metrics);
      Await.until("the console lists the job", () ->
          server.get("/api/activity?group=test/totals").toString().contains("\"job\":true"));
      stream.scale(3);
      stream.writeNumbered(20, 50);
      client.reportPosition(client.tail());
      awaitLag("totals", 0);
      client.reportPosition(early);
      awaitLag("totals", 80);
      server.request("DELETE", "/api/groups/test/totals", null);
      client.reportPosition(client.head());
      awaitLag("totals", 180);
    }
  }

  @Test
  @DisplayName("position: a finished segment whose successor waits counts as read")
  void midMerge() {
    TestStream stream = server.createStream(2);
    stream.writeNumbered(20, 100);
    Map<Long, Long> offsets = new HashMap<>(Cut.parse(stream.name(), stream.tail()).offsets());
    offsets.put(offsets.keySet().iterator().next(), Cut.END);
    stream.scale(1);
    Await.until("the segments have merged", () -> stream.segments() == 1);
    stream.writeNumbered(20, 40);
    report(stream.options("group", "merging"), new Cut(stream.name(), offsets));
    assertEquals(40, lag("merging"));
  }

  @Test
  @DisplayName("position: retention keeps what the job has not processed, also after a restore")
  void holdsRetention() {
    TestStream stream = server.createStream(1);
    Map<String, String> options = stream.options("group", "holding");
    stream.writeNumbered(5, 100);
    Cut restored = Cut.parse(stream.name(), stream.tail());
    List<String> unread = stream.writeNumbered(5, 100);
    report(options, Cut.parse(stream.name(), stream.tail()));
    report(options, restored);
    server.request("PATCH", "/api/streams/" + stream.name(), "{\"retention\":{\"bytes\":1}}");
    Await.until("retention has truncated the stream", () -> stream.read().size() < 200);
    assertEquals(unread, stream.read());
    report(options, Cut.parse(stream.name(), stream.tail()));
    Await.until("retention follows the job", () -> stream.read().size() < 100);
  }

  @Test
  @DisplayName("position: never moves a group of readers, of another stream, or one that a reader has joined")
  void leavesOthersAlone() {
    TestStream stream = server.createStream(1);
    stream.writeNumbered(5, 100);
    Cut tail = Cut.parse(stream.name(), stream.tail());
    server.request("PUT", "/api/groups/test/billing", "{\"stream\":\"" + stream.name().split("/")[1] + "\"}");
    report(stream.options("group", "billing"), tail);
    assertEquals(100, lag("billing"));

    report(stream.options("group", "joined"), Cut.parse(stream.name(), stream.head()));
    TestStream other = server.createStream(1);
    report(other.options("group", "joined"), Cut.parse(other.name(), other.tail()));
    assertEquals(100, lag("joined"));
    server.request("POST", "/api/groups/test/joined/readers/ada/poll", "{\"timeoutMs\":600000}");
    report(stream.options("group", "joined"), tail);
    assertEquals(1, assignment("joined").getAsJsonArray("readers").size());
    assertEquals(100, lag("joined"));
  }

  @Test
  @DisplayName("position: the group's state does not grow with the number of reports")
  void staysSmall() {
    TestStream stream = server.createStream(1);
    for (int report = 1; report <= 20; report++) {
      stream.writeNumbered(1, 1);
      report(stream.options("group", "small"), Cut.parse(stream.name(), stream.tail()));
    }
    assertEquals(0, lag("small"));
    Options log = Options.of(server.stream("test/_RGsmall").options("on-data-loss", "skip"));
    try (StreamClient client = StreamClient.open(log); SegmentReader reader = client.reader()) {
      long segment = client.openSegments().get(0);
      reader.add(new SegmentRange(client.options().stream(), segment, 0, client.tail().offsets().get(segment)));
      int states = 0;
      for (Batch batch = null; batch == null || !batch.isLast(); states += batch.size())
        batch = reader.poll(Duration.ofMinutes(1));
      assertEquals(2, states);
    }
  }

  @Test
  @DisplayName("position: needs only the rights of a reader, and without them the job continues")
  void rights() {
    try (TestServer secure = TestServer.startSecure()) {
      server = secure;
      TestStream stream = server.createStream(1);
      stream.writeNumbered(5, 100);
      server.addUser("job", "the password of job", "read", stream.name(), "test/group:mine");
      Map<String, String> options = stream.options("username", "job", "password", "the password of job");
      for (String group : List.of("foreign", "mine")) {
        options.put("group", group);
        for (String cut : List.of(stream.head(), stream.tail(), stream.head(), stream.tail()))
          report(options, Cut.parse(stream.name(), cut));
      }
      assertEquals(0, lag("mine"));
      assertEquals(1, server.get("/api/groups").getAsJsonArray("items").size());
    }
  }

  @Test
  @DisplayName("position: a job's group follows an alias, and keeps the old stream until the job has left it")
  void followsAlias() {
    TestStream old = server.createStream(2);
    TestStream alias = old.alias();
    alias.writeNumbered(20, 100);
    try (StreamClient client = StreamClient.open(Options.of(alias.options("group", "aliased")))) {
      client.reportPosition(client.head());
      awaitLag("aliased", 100);
      alias.switchTo(server.createStream(3));
      alias.writeNumbered(20, 30);
      awaitLag("aliased", 130);
      assertTrue(assertThrows(IllegalStateException.class, old::delete).getMessage().contains("aliased"));
    }
    try (StreamClient client = StreamClient.open(Options.of(alias.options("group", "aliased")))) {
      client.reportPosition(client.continuation(client.head().stream()).orElseThrow());
      awaitLag("aliased", 30);
      old.delete();
      client.reportPosition(client.tail());
      awaitLag("aliased", 0);
    }
  }

  /** Closing the client sends the report. */
  private static void report(Map<String, String> options, Cut cut) {
    try (StreamClient client = StreamClient.open(Options.of(options))) {
      client.reportPosition(cut);
    }
  }

  private void awaitLag(String group, long events) {
    Await.until("the lag is " + events, () -> {
      try {
        return lag(group) == events;
      } catch (IllegalStateException missing) {
        return false;
      }
    });
  }

  private long lag(String group) {
    return assignment(group).getAsJsonObject("lag").get("events").getAsLong();
  }

  private JsonObject assignment(String group) {
    return server.get("/api/groups/test/" + group + "/assignment");
  }
}
