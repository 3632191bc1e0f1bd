package io.millrace.spark;

import java.util.Map;
import java.util.Set;
import org.apache.spark.sql.connector.catalog.SupportsRead;
import org.apache.spark.sql.connector.catalog.SupportsWrite;
import org.apache.spark.sql.connector.catalog.Table;
import org.apache.spark.sql.connector.catalog.TableCapability;
import org.apache.spark.sql.connector.catalog.TableProvider;
import org.apache.spark.sql.connector.expressions.Transform;
import org.apache.spark.sql.connector.read.ScanBuilder;
import org.apache.spark.sql.connector.write.LogicalWriteInfo;
import org.apache.spark.sql.connector.write.WriteBuilder;
import org.apache.spark.sql.sources.DataSourceRegister;
import org.apache.spark.sql.types.StructType;
import org.apache.spark.sql.util.CaseInsensitiveStringMap;

/**
 * The data source {@code format("millrace")}, for batch and streaming reads and writes. docs/guide/spark.md lists its
 * columns and options. It uses no Scala type, so one jar serves Spark 3.5 and 4.x.
 */
public final class MillraceProvider implements TableProvider, DataSourceRegister {
  @Override
  public String shortName() {
    return "millrace";
  }

  @Override
  public StructType inferSchema(CaseInsensitiveStringMap options) {
    return RangeReader.SCHEMA;
  }

  @Override
  public Table getTable(StructType schema, Transform[] partitioning, Map<String, String> properties) {
    return new MillraceTable(SparkOptions.parse(new CaseInsensitiveStringMap(properties)).stream());
  }

  private static final class MillraceTable implements SupportsRead, SupportsWrite {
    private final String stream;

    MillraceTable(String stream) {
      this.stream = stream;
    }

    @Override
    public String name() {
      return stream;
    }

    @Override
    @SuppressWarnings("deprecation") // Spark 3.5 requires it.
    public StructType schema() {
      return RangeReader.SCHEMA;
    }

    @Override
    public Set<TableCapability> capabilities() {
      // Writes have other columns than reads, so the sink checks them itself.
      return Set.of(TableCapability.BATCH_READ, TableCapability.MICRO_BATCH_READ, TableCapability.BATCH_WRITE,
          TableCapability.STREAMING_WRITE, TableCapability.ACCEPT_ANY_SCHEMA);
    }

    @Override
    public ScanBuilder newScanBuilder(CaseInsensitiveStringMap options) {
      return () -> new MillraceScan(SparkOptions.parse(options));
    }

    @Override
    public WriteBuilder newWriteBuilder(LogicalWriteInfo info) {
      return new MillraceWrite(SparkOptions.parse(info.options()), info.schema(), info.queryId());
    }
  }
}
