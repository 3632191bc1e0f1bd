package io.millrace.beam;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.Objects.requireNonNull;

import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.SegmentRange;
import io.millrace.serializer.Envelope;
import java.util.List;
import org.apache.beam.sdk.coders.ByteArrayCoder;
import org.apache.beam.sdk.coders.Coder;
import org.apache.beam.sdk.coders.SerializableCoder;
import org.apache.beam.sdk.coders.StringUtf8Coder;
import org.apache.beam.sdk.transforms.Impulse;
import org.apache.beam.sdk.transforms.ParDo;
import org.apache.beam.sdk.transforms.Reshuffle;
import org.apache.beam.sdk.transforms.SerializableFunction;
import org.apache.beam.sdk.transforms.windowing.GlobalWindows;
import org.apache.beam.sdk.transforms.windowing.Window;
import org.apache.beam.sdk.values.PBegin;
import org.apache.beam.sdk.values.PCollection;
import org.apache.beam.sdk.values.PDone;
import org.joda.time.Duration;
import org.joda.time.Instant;

/**
 * Transforms that read and write Millrace streams.
 *
 * <pre>{@code
 * pipeline
 *     .apply(MillraceIO.readStrings().withUri("tcp://localhost:9090").withStream("shop/orders"))
 *     .apply(MillraceIO.writeStrings().withUri("tcp://localhost:9090").withStream("shop/copy").withExactlyOnce());
 * }</pre>
 *
 * <p>Applying a transform with an invalid option throws {@link IllegalArgumentException}. Only workers connect to the
 * server, so a missing stream or a wrong password fails the running pipeline.
 */
public final class MillraceIO {
  private MillraceIO() {}

  /** Reads elements of any type. Requires {@link Read#withParseFn}. */
  public static <T> Read<T> read() {
    return new Read<>();
  }

  public static Read<byte[]> readBytes() {
    return MillraceIO.<byte[]>read().withParseFn(MillraceRecord::getPayload, ByteArrayCoder.of());
  }

  /** Reads events as UTF-8. */
  public static Read<String> readStrings() {
    return MillraceIO.<String>read().withParseFn(event -> new String(event.getPayload(), UTF_8), StringUtf8Coder.of());
  }

  /** Writes elements of any type. Requires {@link Write#withFormatFn} or {@link Write#withRecordFn}. */
  public static <T> Write<T> write() {
    return new Write<>();
  }

  public static Write<byte[]> writeBytes() {
    return MillraceIO.<byte[]>write().withFormatFn(bytes -> bytes);
  }

  /** Writes events as UTF-8. */
  public static Write<String> writeStrings() {
    return MillraceIO.<String>write().withFormatFn(text -> text.getBytes(UTF_8));
  }

  /**
   * Reads a stream through all its splits and merges, in no particular order. Without {@link #withEnd}, the result is
   * unbounded, and ends when the stream is sealed.
   */
  public static final class Read<T> extends StreamTransform<PBegin, PCollection<T>, Read<T>> {
    private static final long serialVersionUID = 1;

    SerializableFunction<MillraceRecord, T> parseFn;
    SerializableFunction<T, Instant> timestampFn;
    boolean usesCreateTime;
    boolean hasTombstones;
    Duration maxDelay = Duration.ZERO;
    long bundleSizeBytes = 64 << 20;
    private Duration pollInterval = Duration.millis(500);
    private Coder<T> coder;

    private Read() {}

    /** Turns each event into an element. An exception from the function fails the bundle. */
    public Read<T> withParseFn(SerializableFunction<MillraceRecord, T> parseFn, Coder<T> coder) {
      Read<T> copy = copy();
      copy.parseFn = requireNonNull(parseFn);
      copy.coder = requireNonNull(coder);
      return copy;
    }

    /** Starts at {@code earliest} (default), {@code latest}, a stream cut, or an ISO 8601 time of arrival. */
    public Read<T> withStart(String start) {
      return with(Options.START, start);
    }

    /** Makes the read bounded. Takes the same forms as {@link #withStart}. A future time means {@code latest}. */
    public Read<T> withEnd(String end) {
      return with(Options.END, end);
    }

    /** Logs a warning and continues if unread events were truncated. By default, the pipeline fails. */
    public Read<T> withSkipOnDataLoss() {
      return with(Options.ON_DATA_LOSS, "skip");
    }

    /**
     * Takes timestamps from the elements. By default, an element's timestamp is the time when it is read.
     *
     * @param maxDelay the longest time from an event's timestamp until the event is in the stream. The watermark stays
     *     this far behind the clock, and behind the newest timestamp of each segment that has a backlog. A bounded read
     *     has no late elements, whatever this value.
     */
    public Read<T> withTimestampFn(SerializableFunction<T, Instant> timestampFn, Duration maxDelay) {
      return withTime(requireNonNull(timestampFn), maxDelay);
    }

    /** Like {@link #withTimestampFn}, with the time that each event stores. An event without one fails the bundle. */
    public Read<T> withCreateTime(Duration maxDelay) {
      return withTime(null, maxDelay);
    }

    private Read<T> withTime(SerializableFunction<T, Instant> timestampFn, Duration maxDelay) {
      if (maxDelay.getMillis() < 0) throw new IllegalArgumentException("maxDelay is negative: " + maxDelay);
      Read<T> copy = copy();
      copy.timestampFn = timestampFn;
      copy.usesCreateTime = timestampFn == null;
      copy.maxDelay = maxDelay;
      return copy;
    }

    /** Passes tombstones to the parse function, with a null payload. By default, they are skipped. */
    public Read<T> withTombstones() {
      Read<T> copy = copy();
      copy.hasTombstones = true;
      return copy;
    }

    /** How often an unbounded read looks for new events. Default: 500 ms. */
    public Read<T> withPollInterval(Duration interval) {
      if (interval.getMillis() <= 0) throw new IllegalArgumentException("interval must be positive: " + interval);
      Read<T> copy = copy();
      copy.pollInterval = interval;
      return copy;
    }

    /** The size of the parts into which a bounded read splits a segment. Default: 64 MiB. */
    public Read<T> withDesiredBundleSizeBytes(long bytes) {
      if (bytes <= 0) throw new IllegalArgumentException("bytes must be positive: " + bytes);
      Read<T> copy = copy();
      copy.bundleSizeBytes = bytes;
      return copy;
    }

    @Override
    public PCollection<T> expand(PBegin input) {
      Options options = options(List.of(Options.START, Options.END, Options.ON_DATA_LOSS));
      if (parseFn == null) throw new IllegalArgumentException("Call withParseFn() to read stream " + options.stream());
      boolean bounded = options.get(Options.END).isPresent();
      return input
          .apply(Impulse.create())
          .apply("FindRanges",
              ParDo.of(bounded ? new ListRangesFn(options) : new FollowStreamFn(options, pollInterval, maxDelay)))
          .setCoder(SerializableCoder.of(SegmentRange.class))
          .apply("ReadRanges", ParDo.of(new ReadRangeFn<>(options, this, bounded)))
          .setCoder(coder);
    }
  }

  /** Writes each element as one event, at least once unless {@link #withExactlyOnce} is set. The stream must exist. */
  public static final class Write<T> extends StreamTransform<PCollection<T>, PDone, Write<T>> {
    private static final long serialVersionUID = 1;

    private SerializableFunction<T, byte[]> formatFn;
    private SerializableFunction<T, String> routingKeyFn;
    private SerializableFunction<T, Envelope> recordFn;

    private Write() {}

    /** Turns each element into an event of at most 8 MiB. */
    public Write<T> withFormatFn(SerializableFunction<T, byte[]> formatFn) {
      Write<T> copy = copy();
      copy.formatFn = requireNonNull(formatFn);
      return copy;
    }

    /** Gives each event a routing key. By default, or if the key is null, an event goes to any segment. */
    public Write<T> withRoutingKeyFn(SerializableFunction<T, String> routingKeyFn) {
      Write<T> copy = copy();
      copy.routingKeyFn = requireNonNull(routingKeyFn);
      return copy;
    }

    /** Also sets headers, a time or a binary key. Replaces {@link #withFormatFn} and {@link #withRoutingKeyFn}. */
    public Write<T> withRecordFn(SerializableFunction<T, Envelope> recordFn) {
      Write<T> copy = copy();
      copy.recordFn = requireNonNull(recordFn);
      return copy;
    }

    Envelope eventOf(T element) {
      if (recordFn != null) return recordFn.apply(element);
      String key = routingKeyFn == null ? null : routingKeyFn.apply(element);
      byte[] value = formatFn.apply(element);
      return new Envelope(key == null ? null : key.getBytes(UTF_8), List.of(), Envelope.NO_TIMESTAMP, value);
    }

    /**
     * Writes each bundle in a transaction, and commits it when the runner can no longer retry the bundle. The runner
     * must support {@code @RequiresStableInput}.
     */
    public Write<T> withExactlyOnce() {
      return with(Options.DELIVERY_GUARANTEE, "exactly-once");
    }

    /** How long uncommitted transactions outlive a stopped pipeline. Default: 6 hours, or the server's limit. */
    public Write<T> withTransactionLease(Duration lease) {
      return with(Options.TRANSACTION_LEASE, lease.getMillis() + "ms");
    }

    /** Accepts the loss of a transaction that was aborted before its commit. By default, the pipeline fails. */
    public Write<T> withSkipExpiredTransactions() {
      return with(Options.ON_EXPIRED_TRANSACTION, "skip");
    }

    @Override
    @SuppressWarnings("deprecation") // Redistribute, the successor of Reshuffle, need not persist its input.
    public PDone expand(PCollection<T> input) {
      Options options =
          options(List.of(Options.DELIVERY_GUARANTEE, Options.TRANSACTION_LEASE, Options.ON_EXPIRED_TRANSACTION));
      if (recordFn != null && (formatFn != null || routingKeyFn != null))
        throw new IllegalArgumentException("The write to stream " + options.stream()
            + " has withRecordFn(). Use MillraceIO.write() without withFormatFn() and withRoutingKeyFn()");
      if (recordFn == null && formatFn == null)
        throw new IllegalArgumentException("Call withFormatFn() to write stream " + options.stream());
      if (options.isExactlyOnce(false)) {
        input
            .apply(Window.into(new GlobalWindows())) // A transaction can have elements of many windows.
            .apply("WriteTransactions", ParDo.of(new WriteTransactionsFn<>(options, this)))
            .setCoder(SerializableCoder.of(PreparedTransaction.class))
            .apply(Reshuffle.viaRandomKey())
            .apply("Commit", ParDo.of(new CommitFn(options)));
      } else {
        input.apply("WriteEvents", ParDo.of(new WriteEventsFn<>(options, this)));
      }
      return PDone.in(input.getPipeline());
    }
  }
}
