package io.millrace.spark;

import io.millrace.connectors.EventWriter;
import io.millrace.connectors.MillraceException;
import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.StreamClient;
import io.millrace.connectors.Transaction;
import io.millrace.serializer.Envelope;
import io.millrace.serializer.Header;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import org.apache.spark.sql.catalyst.InternalRow;
import org.apache.spark.sql.catalyst.util.ArrayData;
import org.apache.spark.sql.connector.write.DataWriter;
import org.apache.spark.sql.connector.write.DataWriterFactory;
import org.apache.spark.sql.connector.write.WriterCommitMessage;
import org.apache.spark.sql.connector.write.streaming.StreamingDataWriterFactory;
import org.apache.spark.sql.types.BinaryType;
import org.apache.spark.sql.types.DataType;
import org.apache.spark.sql.types.DataTypes;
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
      column("headers", RangeReader.HEADERS);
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

    private int column(String name, DataType type) {
      int index = Arrays.asList(schema.fieldNames()).indexOf(name);
      String found = index < 0 ? null : schema.fields()[index].dataType().catalogString();
      if (found == null || found.equals(type.catalogString())) return index;
      throw new IllegalArgumentException("Column '" + name + "' for stream " + options.stream() + " has the type "
          + found + ". Cast it to " + type.catalogString() + ", or drop it");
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
  private final Factory factory;
  private final int headersColumn;
  private final int valueColumn;
  private final int keyColumn;
  private final boolean isValueText;
  private final boolean isKeyText;
  // These are opened at the first row, because many tasks have none. A task has a transaction or a writer.
  private StreamClient client;
  private Transaction transaction;
  private EventWriter writer;
  /** Stays -1 for a stream without metadata. Many sources have such a column, so it is no error there. */
  private int timeColumn = -1;

  private RowWriter(Factory factory) {
    this.factory = factory;
    options = factory.options;
    headersColumn = factory.column("headers", RangeReader.HEADERS);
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
    if (client == null) open();
    if (row.isNullAt(valueColumn) && !client.hasMetadata())
      throw new MillraceException("A row for stream " + options.stream() + " has a null 'value'. Filter such rows out");
    Envelope event = new Envelope(
        bytes(row, keyColumn, isKeyText),
        has(row, headersColumn) ? headersOf(row.getArray(headersColumn)) : List.of(),
        has(row, timeColumn) ? Math.floorDiv(row.getLong(timeColumn), 1000) : Envelope.NO_TIMESTAMP,
        bytes(row, valueColumn, isValueText));
    if (transaction != null) transaction.write(event);
    else writer.write(event);
  }

  private void open() {
    client = StreamClient.open(options);
    if (client.hasMetadata()) timeColumn = factory.column("timestamp", DataTypes.TimestampType);
    if (options.isExactlyOnce(true)) transaction = client.begin();
    else writer = client.writer();
  }

  private static List<Header> headersOf(ArrayData array) {
    List<Header> headers = new ArrayList<>();
    for (int i = 0; i < array.numElements(); i++) {
      InternalRow header = array.getStruct(i, 2);
      headers.add(new Header(has(header, 0) ? header.getString(0) : null, bytes(header, 1, false)));
    }
    return headers;
  }

  private static boolean has(InternalRow row, int column) {
    return column >= 0 && !row.isNullAt(column);
  }

  private static byte[] bytes(InternalRow row, int column, boolean isText) {
    if (!has(row, column)) return null;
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
