package io.millrace.flink.table;

import static io.millrace.flink.table.MillraceTableOptions.ROUTING_KEY_FIELDS;
import static io.millrace.flink.table.MillraceTableOptions.invalid;

import java.util.Base64;
import java.util.List;
import java.util.StringJoiner;
import org.apache.flink.api.java.functions.KeySelector;
import org.apache.flink.configuration.ReadableConfig;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.types.logical.LogicalType;
import org.apache.flink.table.types.logical.LogicalTypeFamily;
import org.apache.flink.table.types.logical.RowType;

/** The text of some columns, joined by commas. A single string or integer gives the key that other writers use. */
final class RowRoutingKey implements KeySelector<RowData, String> {
  private static final long serialVersionUID = 1;

  private final RowData.FieldGetter[] getters;

  RowRoutingKey(ReadableConfig table, RowType rowType, List<String> fields) {
    getters = new RowData.FieldGetter[fields.size()];
    for (int i = 0; i < getters.length; i++) {
      int index = rowType.getFieldIndex(fields.get(i));
      LogicalType type = index < 0 ? null : rowType.getTypeAt(index);
      // Equal rows, arrays and maps can have different texts.
      if (type == null || !type.is(LogicalTypeFamily.PREDEFINED))
        throw invalid(table, "cannot route by '" + fields.get(i) + "'. Set '" + ROUTING_KEY_FIELDS.key()
            + "' to physical columns of simple types, separated by semicolons");
      getters[i] = RowData.createFieldGetter(type, index);
    }
  }

  @Override
  public String getKey(RowData row) {
    StringJoiner key = new StringJoiner(",");
    for (RowData.FieldGetter getter : getters) {
      Object value = getter.getFieldOrNull(row);
      key.add(value instanceof byte[] ? Base64.getEncoder().encodeToString((byte[]) value) : String.valueOf(value));
    }
    return key.toString();
  }
}
