package io.millrace.kit;

import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** Events of the form {@code key-3:17}, whose numbers count from 0 for each key, and checks on lists of them. */
public final class Numbered {
  private Numbered() {}

  public static String event(String key, long number) {
    return key + ":" + number;
  }

  public static String key(String event) {
    return event.substring(0, event.lastIndexOf(':'));
  }

  public static long number(String event) {
    return Long.parseLong(event.substring(event.lastIndexOf(':') + 1));
  }

  /** Nothing is lost or invented. Duplicates and any order are allowed. */
  public static void assertAtLeastOnce(List<String> expected, List<String> actual) {
    assertNone("lost", expected, new HashSet<>(actual));
    assertNone("unexpected", actual, new HashSet<>(expected));
  }

  /** Nothing is lost, invented or duplicated. Any order is allowed. */
  public static void assertExactlyOnce(List<String> expected, List<String> actual) {
    assertAtLeastOnce(expected, actual);
    Set<String> seen = new HashSet<>();
    fail("duplicated", actual.stream().filter(event -> !seen.add(event)).toList());
  }

  /** Exactly once, and the numbers of each key ascend. */
  public static void assertExactlyOnceInOrder(List<String> expected, List<String> actual) {
    assertExactlyOnce(expected, actual);
    Map<String, Long> highest = new HashMap<>();
    fail("out of order", actual.stream().filter(e -> highest.merge(key(e), number(e), Math::max) > number(e)).toList());
  }

  private static void assertNone(String problem, List<String> events, Set<String> allowed) {
    fail(problem, events.stream().filter(event -> !allowed.contains(event)).toList());
  }

  private static void fail(String problem, List<String> events) {
    if (events.isEmpty()) return;
    List<String> first = events.subList(0, Math.min(10, events.size()));
    throw new AssertionError(events.size() + " events are " + problem + ", first " + first);
  }
}
