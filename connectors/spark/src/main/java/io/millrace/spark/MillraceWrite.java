package io.millrace.spark;

import io.millrace.connectors.MillraceException;
import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.StreamClient;
import java.util.List;
import java.util.stream.Collectors;
import org.apache.spark.sql.connector.write.BatchWrite;
import org.apache.spark.sql.connector.write.DataWriterFactory;
import org.apache.spark.sql.connector.write.PhysicalWriteInfo;
import org.apache.spark.sql.connector.write.SupportsTruncate;
import org.apache.spark.sql.connector.write.Write;
import org.apache.spark.sql.connector.write.WriteBuilder;
import org.apache.spark.sql.connector.write.WriterCommitMessage;
import org.apache.spark.sql.connector.write.streaming.StreamingDataWriterFactory;
import org.apache.spark.sql.connector.write.streaming.StreamingWrite;
import org.apache.spark.sql.internal.connector.SupportsStreamingUpdateAsAppend;
import org.apache.spark.sql.types.StructType;

/**
 * The driver's part of a write. Each task attempt prepares a transaction, and the driver commits those of the
 * successful attempts in the order of their partitions. All output modes append, as they do with Kafka.
 */
final class MillraceWrite implements Write, SupportsTruncate, SupportsStreamingUpdateAsAppend {
  private final Options options;
  private final String queryId;
  private final RowWriter.Factory writers;

  MillraceWrite(Options options, StructType schema, String queryId) {
    this.options = options;
    this.queryId = queryId;
    writers = new RowWriter.Factory(options, schema);
  }

  /** Only the output mode "complete" gets here. The table's capabilities refuse a batch that overwrites. */
  @Override
  public WriteBuilder truncate() {
    return this;
  }

  @Override
  public Write build() {
    // Report a missing stream or a wrong password before any task runs.
    Clients.with(options, client -> {});
    return this;
  }

  @Override
  public String description() {
    return "Millrace stream " + options.stream();
  }

  @Override
  public BatchWrite toBatch() {
    return new BatchWrite() {
      @Override
      public DataWriterFactory createBatchWriterFactory(PhysicalWriteInfo info) {
        return writers;
      }

      @Override
      public void commit(WriterCommitMessage[] messages) {
        List<PreparedTransaction> written = RowWriter.transactionsOf(messages);
        Clients.with(options, client -> {
          requireOpen(client, written);
          commitAll(client, written);
        });
      }

      @Override
      public void abort(WriterCommitMessage[] messages) {
        abortAll(messages);
      }
    };
  }

  @Override
  public StreamingWrite toStreaming() {
    if (!options.isExactlyOnce(true)) return new MicroBatchWrite(null);
    String checkpoint = SparkOptions.get(options, SparkOptions.CHECKPOINT_LOCATION).orElseThrow(() ->
        SparkOptions.invalid(options, SparkOptions.CHECKPOINT_LOCATION,
            "is not set. Set it on the writer, or set 'delivery-guarantee' to 'at-least-once'"));
    // A query keeps its id as long as it keeps its checkpoint, and batch numbers restart with a new id.
    return new MicroBatchWrite(new CheckpointLog(checkpoint + "/millrace/" + queryId, options.stream()));
  }

  /**
   * Records the transactions of a batch before it commits the first one. If Spark replays the batch, the recorded
   * transactions are committed again, which is idempotent, and the new ones are aborted.
   */
  private final class MicroBatchWrite implements StreamingWrite {
    /** Null for at-least-once delivery, which has nothing to commit. */
    private final CheckpointLog log;
    private long possiblyRecorded = -1;

    MicroBatchWrite(CheckpointLog log) {
      this.log = log;
    }

    @Override
    public StreamingDataWriterFactory createStreamingWriterFactory(PhysicalWriteInfo info) {
      return writers;
    }

    @Override
    public void commit(long batch, WriterCommitMessage[] messages) {
      if (log == null) return;
      List<PreparedTransaction> written = RowWriter.transactionsOf(messages);
      Clients.with(options, client -> {
        List<String> lines = log.computeIfAbsent(batch, () -> {
          requireOpen(client, written);
          possiblyRecorded = batch;
          return written.stream().map(PreparedTransaction::toString).collect(Collectors.toList());
        });
        List<PreparedTransaction> recorded =
            lines.stream().map(PreparedTransaction::parse).collect(Collectors.toList());
        commitAll(client, recorded);
        if (!recorded.equals(written)) written.forEach(client::abort);
      });
    }

    @Override
    public void abort(long batch, WriterCommitMessage[] messages) {
      // Spark also calls this after a failed commit. The replay needs the recorded transactions.
      if (batch != possiblyRecorded) abortAll(messages);
    }
  }

  /** Until the first commit, the batch can fail as a whole and be written again without a loss. */
  private void requireOpen(StreamClient client, List<PreparedTransaction> transactions) {
    for (PreparedTransaction transaction : transactions) {
      if (!client.isOpen(transaction))
        throw new MillraceException("Transaction " + transaction.id() + " of stream " + options.stream()
            + " expired while other tasks ran, so nothing was committed. Raise 'transaction-lease' and run again");
    }
  }

  private static void commitAll(StreamClient client, List<PreparedTransaction> transactions) {
    transactions.forEach(client::commit);
    client.awaitCommitted(transactions);
  }

  private void abortAll(WriterCommitMessage[] messages) {
    List<PreparedTransaction> transactions = RowWriter.transactionsOf(messages);
    if (!transactions.isEmpty()) Clients.with(options, client -> transactions.forEach(client::abort));
  }
}
