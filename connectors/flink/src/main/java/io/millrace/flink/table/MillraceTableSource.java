package io.millrace.flink.table;

import io.millrace.connectors.Options;
import io.millrace.flink.MillraceSource;
import io.millrace.flink.MillraceSourceBuilder;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.table.api.DataTypes;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.format.DecodingFormat;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.ScanTableSource;
import org.apache.flink.table.connector.source.SourceProvider;
import org.apache.flink.table.connector.source.abilities.SupportsReadingMetadata;
import org.apache.flink.table.connector.source.abilities.SupportsWatermarkPushDown;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.types.DataType;

/** Reads a stream as a table. A row has the physical columns, then the format's metadata, then the event's. */
final class MillraceTableSource implements ScanTableSource, SupportsReadingMetadata, SupportsWatermarkPushDown {
  /** As in Flink's Kafka connector. */
  private static final String FORMAT_PREFIX = "value.";

  private final Options options;
  private final DecodingFormat<DeserializationSchema<RowData>> format;
  private final DataType physicalType;
  private final Integer parallelism;
  private DataType producedType;
  private List<String> metadataKeys = List.of();
  private WatermarkStrategy<RowData> watermarks;

  /** @param parallelism null for that of the job */
  MillraceTableSource(
      Options options,
      DecodingFormat<DeserializationSchema<RowData>> format,
      DataType physicalType,
      Integer parallelism) {
    this.options = options;
    this.format = format;
    this.physicalType = physicalType;
    this.parallelism = parallelism;
    producedType = physicalType;
  }

  @Override
  public ChangelogMode getChangelogMode() {
    return format.getChangelogMode();
  }

  /** The planner keeps this order in {@link #applyReadableMetadata}. */
  @Override
  public Map<String, DataType> listReadableMetadata() {
    Map<String, DataType> metadata = new LinkedHashMap<>();
    format.listReadableMetadata().forEach((key, type) -> metadata.put(FORMAT_PREFIX + key, type));
    metadata.put(RowDeserializer.SEGMENT, DataTypes.BIGINT().notNull());
    metadata.put(RowDeserializer.OFFSET, DataTypes.BIGINT().notNull());
    metadata.putAll(RowSerializer.metadata());
    return metadata;
  }

  @Override
  public void applyReadableMetadata(List<String> metadataKeys, DataType producedType) {
    this.metadataKeys = metadataKeys;
    this.producedType = producedType;
  }

  @Override
  public void applyWatermark(WatermarkStrategy<RowData> watermarks) {
    this.watermarks = watermarks;
  }

  @Override
  public ScanRuntimeProvider getScanRuntimeProvider(ScanContext context) {
    List<String> formatKeys = new ArrayList<>();
    List<String> eventKeys = new ArrayList<>();
    for (String key : metadataKeys) {
      if (key.startsWith(FORMAT_PREFIX)) formatKeys.add(key.substring(FORMAT_PREFIX.length()));
      else eventKeys.add(key);
    }
    // Copies of this source share the format, so it learns the keys just before it is used.
    if (!format.listReadableMetadata().isEmpty()) format.applyReadableMetadata(formatKeys);
    RowDeserializer deserializer = new RowDeserializer(
        format.createRuntimeDecoder(context, physicalType), eventKeys, context.createTypeInformation(producedType));
    MillraceSourceBuilder<RowData> source =
        MillraceSource.<RowData>builder().setOptions(options.toMap()).setDeserializer(deserializer);
    if (watermarks != null) source.setWatermarkStrategy(watermarks);
    return SourceProvider.of(source.build(), parallelism);
  }

  @Override
  public DynamicTableSource copy() {
    MillraceTableSource copy = new MillraceTableSource(options, format, physicalType, parallelism);
    copy.applyReadableMetadata(metadataKeys, producedType);
    copy.applyWatermark(watermarks);
    return copy;
  }

  @Override
  public String asSummaryString() {
    return "Millrace stream " + options.stream();
  }
}
