package io.millrace.flink.table;

import static io.millrace.flink.table.MillraceTableOptions.BOUNDED_CUT;
import static io.millrace.flink.table.MillraceTableOptions.BOUNDED_MODE;
import static io.millrace.flink.table.MillraceTableOptions.BOUNDED_TIMESTAMP;
import static io.millrace.flink.table.MillraceTableOptions.DELIVERY_GUARANTEE;
import static io.millrace.flink.table.MillraceTableOptions.ROUTING_KEY_FIELDS;
import static io.millrace.flink.table.MillraceTableOptions.STARTUP_CUT;
import static io.millrace.flink.table.MillraceTableOptions.STARTUP_MODE;
import static io.millrace.flink.table.MillraceTableOptions.STARTUP_TIMESTAMP;
import static io.millrace.flink.table.MillraceTableOptions.STREAM;
import static io.millrace.flink.table.MillraceTableOptions.invalid;
import static org.apache.flink.table.factories.FactoryUtil.FORMAT;
import static org.apache.flink.table.factories.FactoryUtil.SINK_PARALLELISM;
import static org.apache.flink.table.factories.FactoryUtil.SOURCE_PARALLELISM;

import io.millrace.connectors.Options;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.ReadableConfig;
import org.apache.flink.table.catalog.UniqueConstraint;
import org.apache.flink.table.connector.format.DecodingFormat;
import org.apache.flink.table.connector.format.EncodingFormat;
import org.apache.flink.table.connector.format.Format;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.DeserializationFormatFactory;
import org.apache.flink.table.factories.DynamicTableSinkFactory;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.factories.FactoryUtil;
import org.apache.flink.table.factories.SerializationFormatFactory;
import org.apache.flink.table.types.DataType;
import org.apache.flink.table.types.logical.RowType;
import org.apache.flink.types.RowKind;

/** Serves tables with {@code 'connector' = 'millrace'}. Flink finds it as a service. */
public final class MillraceTableFactory implements DynamicTableSourceFactory, DynamicTableSinkFactory {
  @Override
  public String factoryIdentifier() {
    return "millrace";
  }

  @Override
  public Set<ConfigOption<?>> requiredOptions() {
    return Set.of(STREAM, FORMAT);
  }

  @Override
  public Set<ConfigOption<?>> optionalOptions() {
    Set<ConfigOption<?>> options = new HashSet<>(MillraceTableOptions.COMMON);
    options.addAll(List.of(STARTUP_MODE, STARTUP_TIMESTAMP, STARTUP_CUT, BOUNDED_MODE, BOUNDED_TIMESTAMP, BOUNDED_CUT));
    options.addAll(List.of(SOURCE_PARALLELISM, SINK_PARALLELISM, ROUTING_KEY_FIELDS, DELIVERY_GUARANTEE));
    return options;
  }

  /** These do not change the job's topology, so they may differ from those in a compiled plan. */
  @Override
  public Set<ConfigOption<?>> forwardOptions() {
    return new HashSet<>(MillraceTableOptions.COMMON);
  }

  @Override
  public DynamicTableSource createDynamicTableSource(Context context) {
    FactoryUtil.TableFactoryHelper helper = FactoryUtil.createTableFactoryHelper(this, context);
    DecodingFormat<DeserializationSchema<RowData>> format =
        helper.discoverDecodingFormat(DeserializationFormatFactory.class, FORMAT);
    helper.validate();
    ReadableConfig table = helper.getOptions();
    checkPrimaryKey(context, table, format);
    Options options = MillraceTableOptions.withBounds(table);
    if (isChangelog(format) && !options.ordersByKey())
      throw invalid(table, "has a changelog format, whose changes must stay in order. Remove 'order' = 'none'");
    checkParallelism(context, table, SOURCE_PARALLELISM);
    return new MillraceTableSource(options, format, context.getPhysicalRowDataType(), table.get(SOURCE_PARALLELISM));
  }

  @Override
  public DynamicTableSink createDynamicTableSink(Context context) {
    FactoryUtil.TableFactoryHelper helper = FactoryUtil.createTableFactoryHelper(this, context);
    EncodingFormat<SerializationSchema<RowData>> format =
        helper.discoverEncodingFormat(SerializationFormatFactory.class, FORMAT);
    helper.validate();
    ReadableConfig table = helper.getOptions();
    checkPrimaryKey(context, table, format);
    List<String> primaryKey = primaryKey(context);
    List<String> fields = table.getOptional(ROUTING_KEY_FIELDS).orElse(primaryKey);
    if (isChangelog(format) && fields.isEmpty())
      throw invalid(table, "has a changelog format, and only changes with the same routing key stay in order. "
          + "Declare a primary key, or set '" + ROUTING_KEY_FIELDS.key() + "'");
    if (!primaryKey.isEmpty() && !primaryKey.containsAll(fields))
      throw invalid(table, "would lose the order of a row's changes when its routing key changes. "
          + "Set '" + ROUTING_KEY_FIELDS.key() + "' to columns of the primary key " + primaryKey);
    if (!fields.isEmpty()) checkParallelism(context, table, SINK_PARALLELISM);
    DataType rowType = context.getPhysicalRowDataType();
    RowRoutingKey key = fields.isEmpty() ? null : new RowRoutingKey(table, (RowType) rowType.getLogicalType(), fields);
    return new MillraceTableSink(table, format, rowType, key);
  }

  /** The planner trusts a primary key, and would drop an aggregation over rows that merely share a routing key. */
  private static void checkPrimaryKey(Context context, ReadableConfig table, Format format) {
    if (!isChangelog(format) && !primaryKey(context).isEmpty())
      throw invalid(table, "cannot have a primary key, because the format '" + table.get(FORMAT) + "' only inserts. "
          + "Use a changelog format such as 'debezium-json', or set '" + ROUTING_KEY_FIELDS.key() + "' instead");
  }

  /** Between operators of different parallelism, Flink sends rows by their primary key, or else round robin. */
  private static void checkParallelism(Context context, ReadableConfig table, ConfigOption<Integer> option) {
    if (table.get(option) != null && primaryKey(context).isEmpty() && MillraceTableOptions.common(table).ordersByKey())
      throw invalid(table, "has no primary key, so its own parallelism would lose the order per key. "
          + "Remove '" + option.key() + "', or set 'order' = 'none'");
  }

  private static List<String> primaryKey(Context context) {
    return context.getCatalogTable().getResolvedSchema().getPrimaryKey()
        .map(UniqueConstraint::getColumns)
        .orElse(List.of());
  }

  private static boolean isChangelog(Format format) {
    return !format.getChangelogMode().containsOnly(RowKind.INSERT);
  }
}
