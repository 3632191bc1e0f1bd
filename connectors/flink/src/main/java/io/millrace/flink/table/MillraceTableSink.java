package io.millrace.flink.table;

import io.millrace.flink.MillraceSerializationSchema;
import io.millrace.flink.MillraceSink;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.configuration.ReadableConfig;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.format.EncodingFormat;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.SinkV2Provider;
import org.apache.flink.table.connector.sink.abilities.SupportsWritingMetadata;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.FactoryUtil;
import org.apache.flink.table.types.DataType;

/** Writes each row, or each change of a row, as one event. */
final class MillraceTableSink implements DynamicTableSink, SupportsWritingMetadata {
  private final ReadableConfig table;
  private final EncodingFormat<SerializationSchema<RowData>> format;
  private final DataType rowType;
  private final RowRoutingKey routingKey;
  private List<String> metadataKeys = List.of();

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
  public Map<String, DataType> listWritableMetadata() {
    return RowSerializer.metadata();
  }

  @Override
  public void applyWritableMetadata(List<String> metadataKeys, DataType consumedType) {
    if (routingKey != null && metadataKeys.contains(RowSerializer.KEY))
      throw MillraceTableOptions.invalid(table, "takes its key from other columns. Declare the metadata 'key' VIRTUAL");
    this.metadataKeys = metadataKeys;
  }

  @Override
  public SinkRuntimeProvider getSinkRuntimeProvider(Context context) {
    var physical = MillraceSerializationSchema.of(format.createRuntimeEncoder(context, rowType), routingKey);
    MillraceSink<RowData> sink = MillraceSink.<RowData>builder()
        .setOptions(MillraceTableOptions.common(table).toMap())
        .setDeliveryGuarantee(table.get(MillraceTableOptions.DELIVERY_GUARANTEE))
        .setRecordSerializer(new RowSerializer(physical, DataType.getFieldCount(rowType), metadataKeys))
        .build();
    return SinkV2Provider.of(sink, table.get(FactoryUtil.SINK_PARALLELISM));
  }

  @Override
  public DynamicTableSink copy() {
    MillraceTableSink copy = new MillraceTableSink(table, format, rowType, routingKey);
    copy.metadataKeys = metadataKeys;
    return copy;
  }

  @Override
  public String asSummaryString() {
    return "Millrace stream " + table.get(MillraceTableOptions.STREAM);
  }
}
