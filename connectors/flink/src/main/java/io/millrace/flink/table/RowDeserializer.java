package io.millrace.flink.table;

import io.millrace.flink.MillraceDeserializationSchema;
import java.io.IOException;
import java.util.List;
import org.apache.flink.api.common.serialization.DeserializationSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.table.data.GenericRowData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.utils.JoinedRowData;
import org.apache.flink.util.Collector;

/** Decodes an event with the table's format, and appends the event's position to each of its rows. */
final class RowDeserializer implements MillraceDeserializationSchema<RowData> {
  static final String SEGMENT = "segment";
  static final String OFFSET = "offset";

  private static final long serialVersionUID = 1;

  private final DeserializationSchema<RowData> format;
  private final String[] positionKeys;
  private final TypeInformation<RowData> producedType;

  RowDeserializer(
      DeserializationSchema<RowData> format, List<String> positionKeys, TypeInformation<RowData> producedType) {
    this.format = format;
    this.positionKeys = positionKeys.toArray(new String[0]);
    this.producedType = producedType;
  }

  @Override
  public void open(DeserializationSchema.InitializationContext context) throws Exception {
    format.open(context);
  }

  @Override
  public void deserialize(byte[] event, long segment, long offset, Collector<RowData> out) throws IOException {
    format.deserialize(event, positionKeys.length == 0 ? out : appending(segment, offset, out));
  }

  @Override
  public TypeInformation<RowData> getProducedType() {
    return producedType;
  }

  private Collector<RowData> appending(long segment, long offset, Collector<RowData> out) {
    GenericRowData position = new GenericRowData(positionKeys.length);
    for (int i = 0; i < positionKeys.length; i++)
      position.setField(i, positionKeys[i].equals(SEGMENT) ? segment : offset);
    return new Collector<>() {
      @Override
      public void collect(RowData row) {
        out.collect(new JoinedRowData(row.getRowKind(), row, position));
      }

      @Override
      public void close() {}
    };
  }
}
