package io.millrace.flink.table;

import io.millrace.flink.MillraceSerializationSchema;
import io.millrace.serializer.Envelope;
import io.millrace.serializer.Header;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.table.api.DataTypes;
import org.apache.flink.table.data.ArrayData;
import org.apache.flink.table.data.MapData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.utils.ProjectedRowData;
import org.apache.flink.table.types.DataType;

/** Encodes the physical columns with the table's format, and takes the key, headers and time from the others. */
final class RowSerializer implements MillraceSerializationSchema<RowData> {
  static final String KEY = "key";
  static final String HEADERS = "headers";
  static final String TIMESTAMP = "timestamp";

  private static final long serialVersionUID = 1;

  private final MillraceSerializationSchema<RowData> physical;
  private final int[] physicalColumns;
  private final String[] metadataKeys;

  RowSerializer(MillraceSerializationSchema<RowData> physical, int physicalCount, List<String> metadataKeys) {
    this.physical = physical;
    physicalColumns = IntStream.range(0, physicalCount).toArray();
    this.metadataKeys = metadataKeys.toArray(new String[0]);
  }

  /** The metadata that a table can both read and write. */
  static Map<String, DataType> metadata() {
    Map<String, DataType> types = new LinkedHashMap<>();
    types.put(KEY, DataTypes.BYTES());
    types.put(HEADERS, DataTypes.MAP(DataTypes.STRING(), DataTypes.BYTES()));
    types.put(TIMESTAMP, DataTypes.TIMESTAMP_LTZ(3));
    return types;
  }

  @Override
  public void open(SerializationSchema.InitializationContext context) throws Exception {
    physical.open(context);
  }

  @Override
  public Envelope serialize(RowData row, long timestamp) throws Exception {
    if (metadataKeys.length == 0) return physical.serialize(row, timestamp);
    Envelope event = physical.serialize(ProjectedRowData.from(physicalColumns).replaceRow(row), timestamp);
    byte[] key = event.key();
    List<Header> headers = List.of();
    long time = timestamp;
    for (int i = 0; i < metadataKeys.length; i++) {
      int column = physicalColumns.length + i;
      if (row.isNullAt(column)) continue;
      if (metadataKeys[i].equals(KEY)) key = row.getBinary(column);
      else if (metadataKeys[i].equals(HEADERS)) headers = headersOf(row.getMap(column));
      else time = row.getTimestamp(column, 3).getMillisecond();
    }
    return new Envelope(key, headers, time, event.value());
  }

  private static List<Header> headersOf(MapData map) {
    ArrayData keys = map.keyArray();
    ArrayData values = map.valueArray();
    List<Header> headers = new ArrayList<>();
    for (int i = 0; i < map.size(); i++) {
      String key = keys.isNullAt(i) ? null : keys.getString(i).toString();
      headers.add(new Header(key, values.isNullAt(i) ? null : values.getBinary(i)));
    }
    return headers;
  }
}
