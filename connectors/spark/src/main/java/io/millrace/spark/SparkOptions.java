package io.millrace.spark;

import io.millrace.connectors.Options;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.apache.spark.network.util.JavaUtils;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;
import org.apache.spark.unsafe.types.UTF8String;

/** The options that only Spark has. Spark ignores the case of option names, and passes them in lower case. */
final class SparkOptions {
  static final String MAX_BYTES_PER_TRIGGER = "maxBytesPerTrigger";
  static final String MAX_BYTES_PER_PARTITION = "maxBytesPerPartition";
  static final String INCLUDE_HEADERS = "includeHeaders";
  static final String CHECKPOINT_LOCATION = "checkpointLocation";

  /** Options of Spark's Kafka source that would change the result if they were ignored, with their replacements. */
  private static final Map<String, String> UNSUPPORTED = Map.of(
      "maxOffsetsPerTrigger", MAX_BYTES_PER_TRIGGER,
      "startingTimestamp", Options.START,
      "endingTimestamp", Options.END);

  private static final List<String> KNOWN = List.of(
      Options.URI, Options.STREAM, Options.USERNAME, Options.PASSWORD, Options.TLS_CA_FILE, Options.START, Options.END,
      Options.ON_DATA_LOSS, Options.GROUP, Options.TRANSACTION_LEASE, Options.ON_EXPIRED_TRANSACTION, Options.ORDER,
      Options.DELIVERY_GUARANTEE, MAX_BYTES_PER_TRIGGER, MAX_BYTES_PER_PARTITION, CHECKPOINT_LOCATION,
      INCLUDE_HEADERS, "startingOffsets", "endingOffsets", "failOnDataLoss");

  private SparkOptions() {}

  /** Also accepts the names of Spark's Kafka source, where they mean the same. */
  static Options parse(CaseInsensitiveStringMap given) {
    Options options = Options.of(given);
    for (Map.Entry<String, String> names : UNSUPPORTED.entrySet()) {
      if (given.containsKey(names.getKey()))
        throw invalid(options, names.getKey(), "is not supported. Use '" + names.getValue() + "'");
    }
    for (String name : given.keySet()) refuseMisspelling(options, name);
    options = alias(options, "startingOffsets", Options.START, value -> value);
    options = alias(options, "endingOffsets", Options.END, value -> value);
    return alias(options, "failOnDataLoss", Options.ON_DATA_LOSS,
        value -> given.getBoolean("failOnDataLoss", true) ? "fail" : "skip");
  }

  static Optional<String> get(Options options, String name) {
    return options.get(name.toLowerCase(Locale.ROOT));
  }

  static boolean includesHeaders(Options options) {
    return new CaseInsensitiveStringMap(options.toMap()).getBoolean(INCLUDE_HEADERS, false);
  }

  /** A size in Spark's notation, such as {@code 64m}. */
  static Optional<Long> bytes(Options options, String name) {
    return get(options, name).map(text -> {
      try {
        long bytes = JavaUtils.byteStringAsBytes(text);
        if (bytes > 0) return bytes;
      } catch (IllegalArgumentException malformed) {
        // Spark's message would name neither the option nor the stream.
      }
      throw invalid(options, name, "is '" + text + "'. Set it to a positive size, such as 500k or 64m");
    });
  }

  static IllegalArgumentException invalid(Options options, String name, String problem) {
    return new IllegalArgumentException("Option '" + name + "' of stream " + options.stream() + " " + problem);
  }

  /** Spark and its vendors add options of their own, so an unknown name is refused only if it resembles one of ours. */
  private static void refuseMisspelling(Options options, String name) {
    // Catalogs add 'owner', which resembles 'order'.
    if (name.equals("owner") || KNOWN.stream().anyMatch(name::equalsIgnoreCase)) return;
    String similar = KNOWN.stream()
        .filter(known -> lettersOf(name).levenshteinDistance(lettersOf(known)) <= (known.length() < 5 ? 1 : 2))
        .collect(Collectors.joining("' or '"));
    if (!similar.isEmpty()) throw invalid(options, name, "is unknown. Did you mean '" + similar + "'?");
  }

  private static UTF8String lettersOf(String name) {
    return UTF8String.fromString(name.toLowerCase(Locale.ROOT).replaceAll("[-_.]", ""));
  }

  private static Options alias(Options options, String alias, String name, Function<String, String> convert) {
    Optional<String> value = get(options, alias);
    if (value.isEmpty()) return options;
    if (options.get(name).isPresent()) throw invalid(options, alias, "means the same as '" + name + "'. Set only one");
    return options.with(name, convert.apply(value.get()));
  }
}
