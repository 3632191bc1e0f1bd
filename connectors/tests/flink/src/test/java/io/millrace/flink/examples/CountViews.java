package io.millrace.flink.examples;

import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/** Counts the views of each page per minute. The argument is the server's address. */
public final class CountViews {
  private static final String SCRIPT = """
      CREATE TABLE page_views (
        page STRING,
        viewed_at TIMESTAMP(3),
        WATERMARK FOR viewed_at AS viewed_at - INTERVAL '5' SECOND
      ) WITH (
        'connector' = 'millrace',
        'uri' = 'tcp://localhost:9090',
        'stream' = 'shop/views',
        'format' = 'json'
      );

      CREATE TABLE counts (page STRING, start_at TIMESTAMP(3), total BIGINT) WITH (
        'connector' = 'millrace',
        'uri' = 'tcp://localhost:9090',
        'stream' = 'shop/counts',
        'format' = 'json',
        'sink.routing-key.fields' = 'page',
        'sink.delivery-guarantee' = 'exactly-once'
      );

      INSERT INTO counts
      SELECT page, window_start, COUNT(*)
      FROM TABLE(TUMBLE(TABLE page_views, DESCRIPTOR(viewed_at), INTERVAL '1' MINUTE))
      GROUP BY page, window_start, window_end;
      """;

  private CountViews() {}

  public static void main(String[] args) throws Exception {
    TableEnvironment tables = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
    tables.getConfig().set("execution.checkpointing.interval", "1s");
    for (String statement : SCRIPT.replace("tcp://localhost:9090", args[0]).strip().split(";"))
      tables.executeSql(statement).await();
  }
}
