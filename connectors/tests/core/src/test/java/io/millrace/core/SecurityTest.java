package io.millrace.core;

import static io.millrace.core.Clients.assertFails;
import static io.millrace.core.Clients.open;
import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.StreamClient;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.util.List;
import java.util.Map;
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

  @Test
  @DisplayName("security: a secret in the wrong option is refused, and not quoted")
  void misplacedSecrets() {
    for (String uri : List.of("tls://ada:hush@host:9090", "tls://ada:a/hush@host", "tls:/ada:hush@host", "tls://ada:hush",
        "https://host?token=hush", "tls://host:9090?password=hush"))
      assertRefused("uri", uri);
    assertRefused("tls.ca-file", "-----BEGIN PRIVATE KEY-----\nhush\n-----END PRIVATE KEY-----");
    Options options = Options.of(Map.of("stream", "a/b", "uri", "tls://[::1]:9090,b.example", "rest-token", "hush"));
    assertFalse(options.toString().contains("hush"));
  }

  private static void assertRefused(String key, String value) {
    Options valid = Options.of(Map.of("stream", "a/b", "uri", "tls://host:9090"));
    String message = assertThrows(IllegalArgumentException.class, () -> valid.with(key, value)).getMessage();
    assertTrue(message.contains(key) && !message.contains("hush"), message);
  }
}
