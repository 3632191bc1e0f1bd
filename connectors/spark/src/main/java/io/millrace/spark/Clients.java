package io.millrace.spark;

import io.millrace.connectors.MillraceException;
import io.millrace.connectors.Options;
import io.millrace.connectors.StreamClient;
import java.io.InterruptedIOException;
import java.io.UncheckedIOException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Clients for tasks and commits, which are too short to pay for new connections each. */
final class Clients {
  private static final long LINGER_SECONDS = 10;

  private Clients() {}

  /** Closes a client after a delay. Until then, it keeps the shared connections open for the next task or batch. */
  static void release(StreamClient client) {
    CompletableFuture.delayedExecutor(LINGER_SECONDS, TimeUnit.SECONDS).execute(client::close);
  }

  static void with(Options options, Consumer<StreamClient> action) {
    stoppable(() -> {
      StreamClient client = StreamClient.open(options);
      try {
        action.accept(client);
        return null;
      } finally {
        release(client);
      }
    });
  }

  /** Spark stops a query by an interrupt, and reports it as failed unless the exception is of a type that it knows. */
  static <T> T stoppable(Supplier<T> action) {
    try {
      return action.get();
    } catch (MillraceException error) {
      // Spark's query thread overrides interrupt(), so restoring the flag does not always set it.
      if (Thread.interrupted() || error.getCause() instanceof InterruptedException)
        throw new UncheckedIOException(new InterruptedIOException(error.getMessage()));
      throw error;
    }
  }
}
