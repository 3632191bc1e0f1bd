package io.millrace.flink.table;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.millrace.flink.Flink;
import io.millrace.kit.TestServer;
import io.millrace.kit.TestStream;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;
import org.apache.flink.types.Row;
import org.junit.jupiter.api.DisplayName;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(300)
@SuppressWarnings("try") // The cluster declares that close() throws any exception.
class MetadataTest {
  private static final String COLUMNS = "n INT, `key` BYTES METADATA, headers MAP<STRING, BYTES> METADATA, "
      + "`timestamp` TIMESTAMP_LTZ(3) METADATA";

  @Test
  @DisplayName("sql: metadata columns write and read keys, headers and times")
  void columns() throws Exception {
    try (Flink flink = Flink.start(2)) {
      for (TestStream stream : TestServer.shared().createWithMetadata()) {
        var tables = StreamTableEnvironment.create(
            flink.env(1, Flink.config("restart-strategy.type", "none")), EnvironmentSettings.inBatchMode());
        SqlTest.create(tables, "events", COLUMNS, "json",
            stream.options("scan.bounded.mode", "latest", "sink.delivery-guarantee", "exactly-once"));
        tables.executeSql("INSERT INTO events SELECT 1, x'ff', MAP['trace', x'07'], TO_TIMESTAMP_LTZ(1500, 3)").await();
        assertEquals(List.of("{\"n\":1}"), stream.awaitEvents(1));
        assertEquals(
            List.of(Row.of(1, new byte[] {-1}, Map.of("trace", new byte[] {7}), Instant.ofEpochMilli(1500))),
            SqlTest.collect(tables, "SELECT * FROM events"));
      }
    }
  }
}
