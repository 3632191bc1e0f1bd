package io.millrace.flink.sink;

import io.millrace.kit.Await;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.flink.api.common.functions.MapFunction;

/** Passes events on, counts them, and fails its task on request. Copies in one JVM share the counts. */
final class Probe implements MapFunction<String, String> {
  private static final long serialVersionUID = 1;
  private static final Map<UUID, AtomicLong> SEEN = new ConcurrentHashMap<>();
  private static final Map<UUID, Long> FAIL_AT = new ConcurrentHashMap<>();

  private final UUID id = UUID.randomUUID();

  Probe() {
    SEEN.put(id, new AtomicLong());
  }

  @Override
  public String map(String event) {
    if (FAIL_AT.remove(id, SEEN.get(id).incrementAndGet())) throw new IllegalStateException("A planned failure");
    return event;
  }

  /** Runs an action that writes more than 100 events, and waits until a task has failed at one of them. */
  void failDuring(Runnable write) {
    FAIL_AT.put(id, SEEN.get(id).get() + 100);
    write.run();
    Await.until("a task has failed", () -> !FAIL_AT.containsKey(id));
  }

  /** Replayed events count again. */
  void awaitSeen(long count) {
    Await.until("the job has seen " + count + " events", () -> SEEN.get(id).get() >= count);
  }
}
