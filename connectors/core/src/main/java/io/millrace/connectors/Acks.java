package io.millrace.connectors;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;

/** The pending acknowledgements of a writer. The client's flush() returns normally after some failed events. */
final class Acks {
  private final RemoteStream stream;
  private final Queue<CompletableFuture<Void>> pending = new ArrayDeque<>();

  Acks(RemoteStream stream) {
    this.stream = stream;
  }

  /** Throws if an earlier event has failed. */
  void add(CompletableFuture<Void> ack) {
    pending.add(ack);
    while (!pending.isEmpty() && pending.peek().isDone()) awaitOldest();
  }

  void awaitAll() {
    while (!pending.isEmpty()) awaitOldest();
  }

  /** A failed event stays in the queue, so that every later call fails too. */
  private void awaitOldest() {
    stream.await("write to", pending.peek());
    pending.remove();
  }
}
