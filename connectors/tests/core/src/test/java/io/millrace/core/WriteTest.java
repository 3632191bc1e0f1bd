package io.millrace.core;

import static io.millrace.core.Clients.assertFails;
import static io.millrace.core.Clients.open;
import static io.millrace.core.Clients.prepare;
import static io.millrace.core.Clients.round;
import static io.millrace.kit.Numbered.assertExactlyOnceInOrder;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.management.UnixOperatingSystemMXBean;
import io.millrace.connectors.EventWriter;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.StreamClient;
import io.millrace.connectors.Transaction;
import io.millrace.kit.Await;
import io.millrace.kit.Numbered;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

class WriteTest {
  private final TestServer server = TestServer.shared();
  private final TestStream stream = server.createStream(8);

  @Test
  @DisplayName("writer: keeps each key's order through scaling and a crash, and fails on a sealed stream")
  void writer() {
    List<String> written = new ArrayList<>();
    try (StreamClient client = open(stream); EventWriter writer = client.writer()) {
      for (int i = 0; i < 40; i++) {
        for (String event : round(i)) writer.write(Numbered.key(event), event.getBytes(UTF_8));
        written.addAll(round(i));
        if (i == 10) stream.scale(3);
        if (i == 20) server.restart();
      }
      writer.flush();
      assertExactlyOnceInOrder(written, stream.read());
      stream.seal();
      assertFails(() -> {
        writer.write(null, new byte[1]);
        writer.flush();
      }, stream.name(), "sealed");
      assertFails(client::begin, stream.name(), "sealed");
    }
  }

  @Test
  @DisplayName("transactions: another client commits by id, any number of times")
  void commitById() {
    String saved;
    try (StreamClient client = open(stream)) {
      saved = prepare(client, round(0)).toString();
      client.abort(prepare(client, round(1)));
      try (Transaction abandoned = client.begin()) {
        abandoned.write(null, new byte[1]);
      }
    }
    try (StreamClient client = open(stream)) {
      PreparedTransaction transaction = PreparedTransaction.parse(saved);
      client.commit(transaction);
      client.awaitCommitted(List.of(transaction));
      client.commit(transaction);
      client.abort(transaction);
    }
    assertExactlyOnceInOrder(round(0), stream.read());
    Await.until("all transactions have ended", () -> stream.openTransactions().isEmpty());
  }

  @Test
  @DisplayName("transactions: the lease lasts while its client is open, and a commit after it fails or skips")
  void expired() {
    try (StreamClient living = open(stream, "transaction-lease", "10s");
        StreamClient skipping = open(stream, "on-expired-transaction", "skip")) {
      PreparedTransaction renewed = prepare(living, round(0));
      PreparedTransaction expired;
      try (StreamClient dying = open(stream, "transaction-lease", "10s")) {
        expired = prepare(dying, round(1));
      }
      Await.until("the lease ends", () -> !stream.openTransactions().contains(expired.id().toString()));
      assertFails(() -> living.commit(expired), stream.name(), expired.id().toString(), "'on-expired-transaction'");
      skipping.commit(expired);
      living.commit(renewed);
      living.awaitCommitted(List.of(renewed, expired));
      assertExactlyOnceInOrder(round(0), stream.read());
    }
  }

  @Test
  @DisplayName("transactions: an unknown one fails the commit unless the user skips it")
  void unknown() {
    try (StreamClient client = open(stream); StreamClient skipping = open(stream, "on-expired-transaction", "skip")) {
      PreparedTransaction old = new PreparedTransaction(new UUID(0, 12345), 0);
      assertFails(() -> client.commit(old), "unknown", "'on-expired-transaction'", "--transaction-retention");
      skipping.commit(old);
    }
  }

  @Test
  @DisplayName("transactions: one that was aborted cannot be prepared")
  void abortedWhileOpen() {
    try (StreamClient client = open(stream); Transaction transaction = client.begin()) {
      stream.abortTransaction(transaction.id().toString());
      assertFails(() -> {
        transaction.write("key", new byte[1]);
        transaction.prepare();
      }, stream.name(), "'transaction-lease'");
    }
  }

  @Test
  @DisplayName("transaction-lease: falls back to the server's limit, and must not be too short")
  void leaseLimits() {
    try (StreamClient tooLong = open(stream, "transaction-lease", "30d");
        StreamClient tooShort = open(stream, "transaction-lease", "1s")) {
      tooLong.commit(prepare(tooLong, round(0)));
      assertFails(tooShort::begin, stream.name(), "'transaction-lease'");
    }
    assertExactlyOnceInOrder(round(0), stream.awaitEvents(16));
  }

  @Test
  @DisplayName("transactions: many commits by id leave no sockets or threads")
  void noLeaks() {
    open(stream).close();
    long files = openFiles();
    try (StreamClient client = open(stream)) {
      for (int i = 0; i < 100; i++) client.commit(prepare(client, round(i)));
      assertTrue(openFiles() < files + 40, "The pool has at most 10 sockets");
    }
    assertEquals(1600, stream.awaitEvents(1600).size());
    Await.until("the sockets are closed", () -> openFiles() <= files + 1);
    Await.until("the client's threads have ended", () -> Thread.getAllStackTraces().keySet().stream()
        .noneMatch(thread -> thread.getName().matches("(?i).*(clientInternal|ClientSocketReader|grpc).*")));
  }

  private static long openFiles() {
    return ((UnixOperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean()).getOpenFileDescriptorCount();
  }
}
