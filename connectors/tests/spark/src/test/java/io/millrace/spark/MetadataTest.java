package io.millrace.spark;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.kit.TestStream;
import java.util.List;
import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;

class MetadataTest extends SparkTestBase {
  @Test
  @DisplayName("spark: columns write and read keys, headers, times and tombstones, and a plain stream refuses headers")
  void columns() {
    Dataset<Row> rows = spark().range(0, 2, 1, 1).selectExpr("x'ff' AS key", "if(id = 0, x'31', null) AS value",
        "timestamp_millis(1500 + id) AS timestamp", "array(named_struct('key', 'trace', 'value', x'07')) AS headers");
    for (TestStream stream : server.createWithMetadata()) {
      write(rows, stream);
      assertEquals(json(rows), json(read(stream, "includeHeaders", "true")));
    }
    assertFails(() -> write(rows, server.createStream(1)), "headers", "metadata: true");
  }

  private static void write(Dataset<Row> rows, TestStream stream) {
    rows.write().format("millrace").options(stream.options()).mode("append").save();
  }

  private static List<Row> json(Dataset<Row> rows) {
    return rows.selectExpr("to_json(struct(key, value, timestamp, headers))").collectAsList();
  }
}
