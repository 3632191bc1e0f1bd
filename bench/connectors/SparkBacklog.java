import org.apache.spark.sql.SparkSession;

/** Reads each stream in a batch query. The arguments are URI THREADS SCOPE/STREAM... */
public final class SparkBacklog {
  public static void main(String[] args) {
    SparkSession spark = SparkSession.builder().master("local[" + args[1] + "]")
        .config("spark.ui.enabled", "false").config("spark.log.level", "WARN")
        .config("spark.driver.host", "127.0.0.1").getOrCreate();
    for (int i = 2; i < args.length; i++) {
      long began = System.nanoTime();
      long bytes = spark.read().format("millrace").option("uri", args[0]).option("stream", args[i]).load()
          .selectExpr("sum(length(value))").first().getLong(0);
      long ms = (System.nanoTime() - began) / 1_000_000;
      System.out.printf("{\"event\":\"read\",\"bytes\":%d,\"ms\":%d}%n", bytes, ms);
    }
    spark.stop();
  }
}
