package io.millrace.connectors;

import io.pravega.client.stream.Transaction.Status;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Access to one stream. Thread-safe. Clients with the same address and credentials share their connections and
 * threads, which end when the last client closes. Methods block, retry for about a minute while the server is
 * unreachable, and throw {@link MillraceException}. An interrupt throws it too, and leaves the thread interrupted.
 */
public final class StreamClient implements AutoCloseable {
  private final RemoteStream stream;
  private final Ranges ranges;
  private final Transactions transactions;
  private final Optional<PositionReporter> reporter;
  private final AtomicBoolean closed = new AtomicBoolean();

  private StreamClient(Options options) {
    stream = new RemoteStream(options);
    ranges = new Ranges(stream);
    transactions = new Transactions(stream);
    reporter = options.get(Options.GROUP)
        .map(group -> new PositionReporter(stream.connection, options.stream(), Options.storedName(group)));
  }

  /** Connects. Fails at once if the password is wrong, or the stream does not exist or is a compacted topic. */
  public static StreamClient open(Options options) {
    StreamClient client = new StreamClient(options);
    try {
      client.openSegments();
      client.stream.policy = Policy.fetch(client.stream);
      if (client.stream.policy.wasCompacted)
        throw new MillraceException("Stream " + options.stream()
            + " is a compacted topic, which this connector does not support. Use the engine's Kafka connector");
      return client;
    } catch (RuntimeException error) {
      client.close();
      throw error;
    }
  }

  public Options options() {
    return stream.options;
  }

  /** Whether the stream stores keys, headers and times: it is a topic, or has {@code metadata: true}. */
  public boolean hasMetadata() {
    return stream.policy.hasMetadata;
  }

  /** The position of the oldest event that is not truncated. */
  public Cut head() {
    return ranges.head();
  }

  /** The position after the newest event. */
  public Cut tail() {
    return ranges.tail();
  }

  /** Resolves the option {@code start}. Call it once for a job, and keep the result in the job's state. */
  public Cut start() {
    return ranges.resolve(Options.START, options().get(Options.START).orElse("earliest"));
  }

  /** Resolves the option {@code end}, if it is set. A time rounds toward newer events, up to the tail. */
  public Optional<Cut> end() {
    return options().get(Options.END).map(bound -> ranges.resolve(Options.END, bound));
  }

  /** The ids of the segments that accept events, ascending. Empty if the stream is sealed. */
  public List<Long> openSegments() {
    return ranges.openSegments();
  }

  /**
   * The successors of a sealed segment, each with all its predecessors. Empty for an open segment, and for the last
   * segments of a sealed stream.
   */
  public Map<Long, List<Long>> successors(long segment) {
    return stream.await("read", ranges.successors(segment));
  }

  /** The offset after a segment's newest event, or 0 if truncation has deleted the segment. */
  public long length(long segment) {
    return ranges.length(segment);
  }

  /**
   * One unbounded range for each segment that exists now and is not finished at the cut, predecessors first. Segments
   * that are created later follow from {@link #successors}, and none of their predecessors lies before the cut.
   */
  public List<SegmentRange> ranges(Cut from) {
    return ranges.after(from);
  }

  /**
   * One range for each segment between two cuts, predecessors first. Ranges can be empty. Applies
   * {@code on-data-loss} to segments that truncation has deleted.
   */
  public List<SegmentRange> ranges(Cut from, Cut to) {
    return ranges.between(from, to);
  }

  /** Splits a bounded range at event boundaries into parts of about this many bytes. An empty range has no parts. */
  public List<SegmentRange> split(SegmentRange range, long bytes) {
    return ranges.split(range, bytes);
  }

  /**
   * A cut after {@code from} and not after {@code to}, for a micro-batch. The batch exceeds {@code maxBytes} by at most
   * one event per segment. It never has events of both a segment and its successor, so it keeps each key in one range.
   * Returns {@code to} if the batch reaches it.
   */
  public Cut advance(Cut from, Cut to, long maxBytes) {
    return ranges.advance(from, to, maxBytes);
  }

  /** A reader without segments. Close it before this client. */
  public SegmentReader reader() {
    return new SegmentReader(stream);
  }

  /** A writer for at-least-once delivery. Close it before this client. */
  public EventWriter writer() {
    checkWritable();
    return new EventWriter(stream);
  }

  /** Begins a transaction with {@code transaction-lease}, or with the server's limit and a warning if that is less. */
  public Transaction begin() {
    checkWritable();
    return transactions.begin();
  }

  /**
   * Commits a transaction, which may be committed already. Transactions become readable in the order of their commits,
   * shortly after this returns.
   *
   * @throws MillraceException if it is aborted or unknown, and {@code on-expired-transaction} is {@code fail}
   */
  public void commit(PreparedTransaction transaction) {
    transactions.commit(transaction);
  }

  /** Whether a transaction is neither committed nor aborted, and its lease has not ended. */
  public boolean isOpen(PreparedTransaction transaction) {
    return transactions.status(transaction.id()) == Status.OPEN;
  }

  /** Waits until the events of transactions that were passed to {@link #commit} are readable. */
  public void awaitCommitted(Collection<PreparedTransaction> committed) {
    for (PreparedTransaction transaction : committed) transactions.awaitCommitted(transaction.id());
  }

  /** Aborts a transaction. Does nothing if it is committed, aborted or unknown. */
  public void abort(PreparedTransaction transaction) {
    try {
      stream.await("abort transaction " + transaction.id() + " in", transactions.abort(transaction.id()));
    } catch (MillraceException error) {
      if (transactions.status(transaction.id()) == Status.OPEN) throw error;
    }
  }

  /**
   * Reports that the job has processed everything before the cut, as the position of the reader group {@code group}.
   * Does nothing without that option. Does not block, and logs a failure instead of throwing.
   */
  public void reportPosition(Cut cut) {
    reporter.ifPresent(present -> present.report(cut));
  }

  @Override
  public void close() {
    if (closed.getAndSet(true)) return;
    reporter.ifPresent(PositionReporter::close);
    transactions.close();
    stream.connection.release();
  }

  /** The client would retry these two failures for a minute, and then hide their cause. */
  private void checkWritable() {
    stream.await("write to", stream.writeToken.retrieveToken());
    if (openSegments().isEmpty())
      throw new MillraceException("Cannot write to stream " + stream + ": it is sealed. Change the option 'stream'");
  }
}
