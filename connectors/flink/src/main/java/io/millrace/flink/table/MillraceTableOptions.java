package io.millrace.flink.table;

import io.millrace.connectors.Options;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.configuration.ReadableConfig;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.table.api.ValidationException;

/** The options of a table, and their translation to the {@link Options} of the source and the sink. */
final class MillraceTableOptions {
  enum StartupMode { EARLIEST, LATEST, TIMESTAMP, CUT }

  enum BoundedMode { UNBOUNDED, LATEST, TIMESTAMP, CUT }

  static final ConfigOption<String> STREAM = text(Options.STREAM);
  /** These have the same names and defaults in all connectors. */
  static final List<ConfigOption<String>> COMMON = List.of(
      text(Options.URI),
      text(Options.USERNAME),
      text(Options.PASSWORD),
      text(Options.TLS_CA_FILE),
      text(Options.ON_DATA_LOSS),
      text(Options.GROUP),
      text(Options.ORDER),
      text(Options.TRANSACTION_LEASE),
      text(Options.ON_EXPIRED_TRANSACTION));

  static final ConfigOption<StartupMode> STARTUP_MODE =
      ConfigOptions.key("scan.startup.mode").enumType(StartupMode.class).defaultValue(StartupMode.EARLIEST);
  static final ConfigOption<Long> STARTUP_TIMESTAMP =
      ConfigOptions.key("scan.startup.timestamp-millis").longType().noDefaultValue();
  static final ConfigOption<String> STARTUP_CUT = text("scan.startup.cut");

  static final ConfigOption<BoundedMode> BOUNDED_MODE =
      ConfigOptions.key("scan.bounded.mode").enumType(BoundedMode.class).defaultValue(BoundedMode.UNBOUNDED);
  static final ConfigOption<Long> BOUNDED_TIMESTAMP =
      ConfigOptions.key("scan.bounded.timestamp-millis").longType().noDefaultValue();
  static final ConfigOption<String> BOUNDED_CUT = text("scan.bounded.cut");

  static final ConfigOption<List<String>> ROUTING_KEY_FIELDS =
      ConfigOptions.key("sink.routing-key.fields").stringType().asList().noDefaultValue();
  static final ConfigOption<DeliveryGuarantee> DELIVERY_GUARANTEE =
      ConfigOptions.key("sink.delivery-guarantee")
          .enumType(DeliveryGuarantee.class)
          .defaultValue(DeliveryGuarantee.AT_LEAST_ONCE);

  private MillraceTableOptions() {}

  static Options common(ReadableConfig table) {
    Map<String, String> values = new HashMap<>(Map.of(Options.STREAM, table.get(STREAM)));
    for (ConfigOption<String> option : COMMON) values.put(option.key(), table.get(option));
    return Options.of(values);
  }

  static Options withBounds(ReadableConfig table) {
    return common(table)
        .with(Options.START, bound(table, STARTUP_MODE, STARTUP_TIMESTAMP, STARTUP_CUT))
        .with(Options.END, bound(table, BOUNDED_MODE, BOUNDED_TIMESTAMP, BOUNDED_CUT));
  }

  static ValidationException invalid(ReadableConfig table, String problem) {
    return new ValidationException("The table on stream " + table.get(STREAM) + " " + problem);
  }

  /** The value for {@code start} or {@code end}, or null if there is no bound. */
  private static String bound(
      ReadableConfig table, ConfigOption<? extends Enum<?>> mode, ConfigOption<Long> time, ConfigOption<String> cut) {
    String chosen = table.get(mode).name().toLowerCase(Locale.ROOT);
    Map.of("timestamp", time, "cut", cut).forEach((name, option) -> {
      if (chosen.equals(name) != table.getOptional(option).isPresent())
        throw invalid(table, "needs both '" + mode.key() + "' = '" + name + "' and '" + option.key() + "', or neither");
    });
    switch (chosen) {
      case "unbounded":
        return null;
      case "timestamp":
        return Instant.ofEpochMilli(table.get(time)).toString();
      case "cut":
        return table.get(cut);
      default:
        return chosen;
    }
  }

  private static ConfigOption<String> text(String key) {
    return ConfigOptions.key(key).stringType().noDefaultValue();
  }
}
