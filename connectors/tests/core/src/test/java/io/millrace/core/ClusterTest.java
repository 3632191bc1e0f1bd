package io.millrace.core;

import static io.millrace.core.Clients.open;
import static io.millrace.core.Clients.prepare;
import static io.millrace.core.Clients.round;
import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;

import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.SegmentReader;
import io.millrace.connectors.StreamClient;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ClusterTest {
  @Test
  @DisplayName("cluster: reads and transactions continue when nodes join and the first one is killed")
  void failOver(@TempDir Path archive) {
    String[] flags = {"--cluster", "archive", "--archive", archive.toString(), "--peer-port", "0"};
    try (TestServer first = TestServer.start(flags);
        TestServer second = TestServer.start(flags);
        TestServer third = TestServer.start(flags)) {
      TestStream stream = first.createStream(8);
      String uri = first.uri() + (second.uri() + third.uri()).replace("tcp://", ",");
      try (StreamClient client = open(stream, "uri", uri); SegmentReader reader = client.reader()) {
        client.ranges(client.head()).forEach(reader::add);
        List<String> written = new ArrayList<>();
        List<String> read = new ArrayList<>();
        for (int i = 0; i < 10; i++) {
          PreparedTransaction transaction = prepare(client, round(i));
          if (i == 5) first.kill();
          client.commit(transaction);
          written.addAll(round(i));
          while (read.size() < written.size()) read.addAll(Clients.events(reader.poll(Duration.ofMinutes(2))));
        }
        assertExactlyOnceInOrder(written, read);
      }
    }
  }
}
