package io.millrace.core;

import static io.millrace.core.Clients.assertFails;
import static io.millrace.core.Clients.open;
import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;

import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.StreamClient;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.util.List;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

class SecurityTest {
  @Test
  @DisplayName("security: over TLS, reading needs only read and writing only write")
  void permissions() {
    try (TestServer server = TestServer.startSecure()) {
      TestStream stream = server.createStream(2);
      server.addUser("ben", "ben's password", "read", stream.name());
      server.addUser("till", "till's password", "write", stream.name());
      try (StreamClient ben =
              open(stream, "username", "ben", "password", "ben's password", "start", "2020-01-01T00:00Z");
          StreamClient till = open(stream, "username", "till", "password", "till's password")) {
        PreparedTransaction transaction = Clients.prepare(till, Clients.round(0));
        till.commit(transaction);
        till.awaitCommitted(List.of(transaction));
        stream.scale(3);
        assertExactlyOnceInOrder(Clients.round(0), Clients.readFromStart(ben));
        assertFails(ben::writer, stream.name(), "'username'");
        assertFails(ben::begin, stream.name(), "'username'");
        assertFails(() -> Clients.readFromStart(till), stream.name(), "'username'");
      }
      assertFails(() -> open(stream, "password", "wrong"), stream.name(), "'password'");
      assertFails(() -> open(stream, "tls.ca-file", "missing.pem"), stream.name(), "'tls.ca-file'");
    }
  }
}
