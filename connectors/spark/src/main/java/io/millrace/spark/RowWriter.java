package io.millrace.spark;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.millrace.connectors.EventWriter;
import io.millrace.connectors.MillraceException;
import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.StreamClient;
import io.millrace.connectors.Transaction;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.connector.write.DataWriter;
import org.apache.spark.sql.connector.write.DataWriterFactory;
import org.apache.spark.sql.connector.write.WriterCommitMessage;
import org.apache.spark.sql.connector.write.streaming.StreamingDataWriterFactory;
import org.apache.spark.sql.types.BinaryType;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.StringType;
import org.apache.spark.sql.types.StructType;

/** Writes the rows of one task attempt on an executor. */
final class RowWriter implements DataWriter<InternalRow> {
  static final class Factory implements DataWriterFactory, StreamingDataWriterFactory {
    private static final long serialVersionUID = 1;

    private final Options options;
    private final StructType schema;

    Factory(Options options, StructType schema) {
      this.options = options;
      this.schema = schema;
      column("key");
      if (column("value") < 0)
        throw new IllegalArgumentException("Rows for stream " + options.stream()
            + " need a column 'value'. They have " + Arrays.toString(schema.fieldNames()));
    }

    /** The index of a column, or -1. Throws if it has the wrong type. */
    private int column(String name) {
      int index = Arrays.asList(schema.fieldNames()).indexOf(name);
      if (index < 0) return index;
      DataType type = schema.fields()[index].dataType();
      if (type instanceof StringType || type instanceof BinaryType) return index;
      throw new IllegalArgumentException("Column '" + name + "' for stream " + options.stream() + " has the type "
          + type.simpleString() + ". Cast it to string or binary");
    }

    private boolean isText(int column) {
      return schema.fields()[column].dataType() instanceof StringType;
    }

    @Override
    public DataWriter<InternalRow> createWriter(int partition, long task) {
      return new RowWriter(this);
    }

    @Override
    public DataWriter<InternalRow> createWriter(int partition, long task, long batch) {
      return new RowWriter(this);
    }
  }

  private static final class Result implements WriterCommitMessage {
    private static final long serialVersionUID = 1;

    /** Null if the task has left nothing to commit. */
    private final PreparedTransaction transaction;

    Result(PreparedTransaction transaction) {
      this.transaction = transaction;
    }
  }

  private final Options options;
  private final int valueColumn;
  private final int keyColumn;
  private final boolean isValueText;
  private final boolean isKeyText;
  // These are opened at the first row, because many tasks have none. A task has a transaction or a writer.
  private StreamClient client;
  private Transaction transaction;
  private EventWriter writer;

  private RowWriter(Factory factory) {
    options = factory.options;
    valueColumn = factory.column("value");
    keyColumn = factory.column("key");
    isValueText = factory.isText(valueColumn);
    isKeyText = keyColumn >= 0 && factory.isText(keyColumn);
  }

  /** The prepared transactions in the order of partitions. The message of a failed task is null. */
  static List<PreparedTransaction> transactionsOf(WriterCommitMessage[] messages) {
    return Arrays.stream(messages)
        .map(message -> message == null ? null : ((Result) message).transaction)
        .filter(Objects::nonNull)
        .collect(Collectors.toList());
  }

  @Override
  public void write(InternalRow row) {
    if (row.isNullAt(valueColumn))
      throw new MillraceException("A row for stream " + options.stream() + " has a null 'value'. Filter such rows out");
    if (client == null) open();
    byte[] value = bytes(row, valueColumn, isValueText);
    String key = keyColumn < 0 || row.isNullAt(keyColumn) ? null : new String(bytes(row, keyColumn, isKeyText), UTF_8);
    if (transaction != null) transaction.write(key, value);
    else writer.write(key, value);
  }

  private void open() {
    client = StreamClient.open(options);
    if (options.isExactlyOnce(true)) transaction = client.begin();
    else writer = client.writer();
  }

  private static byte[] bytes(InternalRow row, int column, boolean isText) {
    return isText ? row.getUTF8String(column).getBytes() : row.getBinary(column);
  }

  @Override
  public WriterCommitMessage commit() {
    if (writer != null) writer.flush();
    return new Result(transaction == null ? null : transaction.prepare());
  }

  @Override
  public void abort() {
    // close() follows, and aborts a transaction that is not prepared.
  }

  @Override
  public void close() {
    if (client != null) Clients.release(client);
    if (transaction != null) transaction.close();
    if (writer != null) writer.close();
  }
}
