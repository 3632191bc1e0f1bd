package io.millrace.examples;

import org.apache.spark.sql.Dataset;
import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** The example of docs/guide/spark.md. Its arguments are the server's address and a checkpoint directory. */
public final class LargeOrders {
  private LargeOrders() {}

  public static void main(String[] args) throws Exception {
    String uri = args[0];
    String checkpoint = args[1];
    SparkSession spark = SparkSession.builder().appName("large-orders").getOrCreate();

    Dataset<Row> orders = spark.readStream()
        .format("millrace")
        .option("uri", uri)
        .option("stream", "shop/orders")
        .load()
        .selectExpr("from_json(string(value), 'customer STRING, total INT') AS data");

    orders.where("data.total >= 100")
        .selectExpr("data.customer AS key", "to_json(data) AS value")
        .writeStream()
        .format("millrace")
        .option("uri", uri)
        .option("stream", "shop/large-orders")
        .option("checkpointLocation", checkpoint)
        .trigger(Trigger.AvailableNow())
        .start()
        .awaitTermination();

    spark.read()
        .format("millrace")
        .option("uri", uri)
        .option("stream", "shop/large-orders")
        .load()
        .selectExpr("string(value)", "segment", "offset")
        .show(false);
  }
}
