package io.millrace.connectors;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/**
 * Access to one stream. Thread-safe. Clients with the same address and credentials share their connections and
 * threads, which end when the last client closes. Methods block, retry for about two minutes while the server is
 * unreachable, and throw {@link MillraceException}. An interrupt throws it too, and leaves the thread interrupted.
 */
public final class StreamClient implements AutoCloseable {
  /** Connects. Fails within seconds if the address or the password is wrong, or if the stream does not exist. */
  public static StreamClient open(Options options) {
    throw new UnsupportedOperationException();
  }

  public Options options() {
    throw new UnsupportedOperationException();
  }

  /** The position of the oldest event that is not truncated. */
  public Cut head() {
    throw new UnsupportedOperationException();
  }

  /** The position after the newest event. */
  public Cut tail() {
    throw new UnsupportedOperationException();
  }

  /** Resolves the option {@code start}. Call it once for a job, and keep the result in the job's state. */
  public Cut start() {
    throw new UnsupportedOperationException();
  }

  /** Resolves the option {@code end}, if it is set. A time in the future resolves to the tail. */
  public Optional<Cut> end() {
    throw new UnsupportedOperationException();
  }

  /** The ids of the segments that accept events, ascending. Empty if the stream is sealed. */
  public List<Long> openSegments() {
    throw new UnsupportedOperationException();
  }

  /**
   * The successors of a sealed segment, each with all its predecessors. Empty for an open segment, and for the last
   * segments of a sealed stream.
   */
  public Map<Long, List<Long>> successors(long segment) {
    throw new UnsupportedOperationException();
  }

  /** The offset after a segment's newest event, or 0 if truncation has deleted the segment. */
  public long length(long segment) {
    throw new UnsupportedOperationException();
  }

  /**
   * One unbounded range for each segment that exists now and is not finished at the cut, predecessors first. Segments
   * that are created later follow from {@link #successors}, and none of their predecessors lies before the cut.
   */
  public List<SegmentRange> ranges(Cut from) {
    throw new UnsupportedOperationException();
  }

  /**
   * One range for each segment between two cuts, predecessors first. Ranges can be empty. Applies
   * {@code on-data-loss} to segments that truncation has deleted.
   */
  public List<SegmentRange> ranges(Cut from, Cut to) {
    throw new UnsupportedOperationException();
  }

  /** Splits a bounded range at event boundaries into parts of about this many bytes. An empty range has no parts. */
  public List<SegmentRange> split(SegmentRange range, long bytes) {
    throw new UnsupportedOperationException();
  }

  /**
   * A cut after {@code from} and not after {@code to}, for a micro-batch. The batch exceeds {@code maxBytes} by at most
   * one event per segment. It never has events of both a segment and its successor, so it keeps each key in one range.
   * Returns {@code to} if the batch reaches it.
   */
  public Cut advance(Cut from, Cut to, long maxBytes) {
    throw new UnsupportedOperationException();
  }

  /** A reader without segments. Close it before this client. */
  public SegmentReader reader() {
    throw new UnsupportedOperationException();
  }

  /** A writer for at-least-once delivery. Close it before this client. */
  public EventWriter writer() {
    throw new UnsupportedOperationException();
  }

  /** Begins a transaction with {@code transaction-lease}, or with the server's limit and a warning if that is less. */
  public Transaction begin() {
    throw new UnsupportedOperationException();
  }

  /**
   * Commits a transaction, which may be committed already. Transactions become readable in the order of their commits,
   * shortly after this returns. One that is so old that the server has forgotten it counts as committed, with a warning.
   *
   * @throws MillraceException if it was aborted and {@code on-expired-transaction} is {@code fail}
   */
  public void commit(PreparedTransaction transaction) {
    throw new UnsupportedOperationException();
  }

  /** Waits until the events of transactions that were passed to {@link #commit} are readable. */
  public void awaitCommitted(Collection<PreparedTransaction> transactions) {
    throw new UnsupportedOperationException();
  }

  /** Aborts a transaction. Does nothing if it is committed, aborted or unknown. */
  public void abort(PreparedTransaction transaction) {
    throw new UnsupportedOperationException();
  }

  /**
   * Reports that the job has processed everything before the cut, as the position of the reader group {@code group}.
   * Does nothing without that option. Does not block, and logs a failure instead of throwing.
   */
  public void reportPosition(Cut cut) {
    throw new UnsupportedOperationException();
  }

  @Override
  public void close() {
    throw new UnsupportedOperationException();
  }
}
