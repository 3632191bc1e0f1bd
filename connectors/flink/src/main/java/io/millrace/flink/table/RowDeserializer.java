package io.millrace.flink.table;

import io.millrace.flink.MillraceDeserializationSchema;
import io.millrace.serializer.Envelope;
import io.millrace.serializer.Header;
import java.io.IOException;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.table.data.GenericMapData;
import org.apache.flink.table.data.GenericRowData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.StringData;
import org.apache.flink.table.data.TimestampData;
import org.apache.flink.table.data.utils.JoinedRowData;
import org.apache.flink.util.Collector;

/** Decodes an event with the table's format, and appends the event's metadata to each of its rows. */
final class RowDeserializer implements MillraceDeserializationSchema.WithMetadata<RowData> {
  static final String SEGMENT = "segment";
  static final String OFFSET = "offset";

  private static final long serialVersionUID = 1;

  private final DeserializationSchema<RowData> format;
  private final String[] eventKeys;
  private final TypeInformation<RowData> producedType;

  RowDeserializer(
      DeserializationSchema<RowData> format, List<String> eventKeys, TypeInformation<RowData> producedType) {
    this.format = format;
    this.eventKeys = eventKeys.toArray(new String[0]);
    this.producedType = producedType;
  }

  @Override
  public void open(DeserializationSchema.InitializationContext context) throws Exception {
    format.open(context);
  }

  @Override
  public void deserialize(Envelope event, long segment, long offset, Collector<RowData> out) throws IOException {
    if (event.value() == null) return;
    format.deserialize(event.value(), eventKeys.length == 0 ? out : appending(event, segment, offset, out));
  }

  @Override
  public TypeInformation<RowData> getProducedType() {
    return producedType;
  }

  private static Object valueOf(String key, Envelope event, long segment, long offset) {
    switch (key) {
      case SEGMENT:
        return segment;
      case OFFSET:
        return offset;
      case RowSerializer.KEY:
        return event.key();
      case RowSerializer.TIMESTAMP:
        return event.timestamp() == Envelope.NO_TIMESTAMP ? null : TimestampData.fromEpochMillis(event.timestamp());
      default:
        Map<StringData, byte[]> headers = new LinkedHashMap<>();
        for (Header header : event.headers()) headers.put(StringData.fromString(header.key()), header.value());
        return new GenericMapData(headers);
    }
  }

  private Collector<RowData> appending(Envelope event, long segment, long offset, Collector<RowData> out) {
    GenericRowData metadata = new GenericRowData(eventKeys.length);
    for (int i = 0; i < eventKeys.length; i++) metadata.setField(i, valueOf(eventKeys[i], event, segment, offset));
    return new Collector<>() {
      @Override
      public void collect(RowData row) {
        out.collect(new JoinedRowData(row.getRowKind(), row, metadata));
      }

      @Override
      public void close() {}
    };
  }
}
