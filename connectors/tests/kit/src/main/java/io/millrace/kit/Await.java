package io.millrace.kit;

import java.time.Duration;
import java.util.concurrent.Callable;

/** Waits for conditions, so that tests never sleep for a fixed time. */
public final class Await {
  private Await() {}

  /** Polls for up to two minutes. An exception from the condition fails the test. */
  public static void until(String what, Callable<Boolean> condition) {
    until(what, Duration.ofMinutes(2), condition);
  }

  public static void until(String what, Duration limit, Callable<Boolean> condition) {
    long deadline = System.nanoTime() + limit.toNanos();
    for (long pause = 20; !unchecked(condition); pause = Math.min(2 * pause, 250)) {
      if (System.nanoTime() > deadline) throw new AssertionError("Timed out waiting until " + what);
      try {
        Thread.sleep(pause);
      } catch (InterruptedException error) {
        Thread.currentThread().interrupt();
        throw new AssertionError("Interrupted while waiting until " + what, error);
      }
    }
  }

  static <T> T unchecked(Callable<T> action) {
    try {
      return action.call();
    } catch (RuntimeException error) {
      throw error;
    } catch (Exception error) {
      throw new IllegalStateException(error);
    }
  }
}
