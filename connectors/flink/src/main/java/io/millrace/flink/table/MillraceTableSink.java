package io.millrace.flink.table;

import io.millrace.flink.MillraceSink;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.configuration.ReadableConfig;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.format.EncodingFormat;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.SinkV2Provider;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.FactoryUtil;
import org.apache.flink.table.types.DataType;

/** Writes each row, or each change of a row, as one event. */
final class MillraceTableSink implements DynamicTableSink {
  private final ReadableConfig table;
  private final EncodingFormat<SerializationSchema<RowData>> format;
  private final DataType rowType;
  private final RowRoutingKey routingKey;

  /** @param routingKey null to write without keys */
  MillraceTableSink(
      ReadableConfig table,
      EncodingFormat<SerializationSchema<RowData>> format,
      DataType rowType,
      RowRoutingKey routingKey) {
    this.table = table;
    this.format = format;
    this.rowType = rowType;
    this.routingKey = routingKey;
  }

  @Override
  public ChangelogMode getChangelogMode(ChangelogMode requested) {
    return format.getChangelogMode();
  }

  @Override
  public SinkRuntimeProvider getSinkRuntimeProvider(Context context) {
    MillraceSink<RowData> sink = MillraceSink.<RowData>builder()
        .setOptions(MillraceTableOptions.common(table).toMap())
        .setDeliveryGuarantee(table.get(MillraceTableOptions.DELIVERY_GUARANTEE))
        .setSerializer(format.createRuntimeEncoder(context, rowType))
        .setRoutingKey(routingKey)
        .build();
    return SinkV2Provider.of(sink, table.get(FactoryUtil.SINK_PARALLELISM));
  }

  @Override
  public DynamicTableSink copy() {
    return new MillraceTableSink(table, format, rowType, routingKey);
  }

  @Override
  public String asSummaryString() {
    return "Millrace stream " + table.get(MillraceTableOptions.STREAM);
  }
}
