package io.millrace.connectors;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.Status;
import io.millrace.serializer.Envelope;
import io.pravega.auth.AuthenticationException;
import io.pravega.client.control.impl.ControllerImpl;
import io.pravega.client.security.auth.DelegationTokenProvider;
import io.pravega.client.security.auth.DelegationTokenProviderFactory;
import io.pravega.client.segment.impl.Segment;
import io.pravega.client.stream.InvalidStreamException;
import io.pravega.client.stream.Stream;
import io.pravega.common.util.RetriesExhaustedException;
import io.pravega.shared.security.auth.AccessOperation;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** What the parts of a {@link StreamClient} share: the connection, the stream's names, and the error messages. */
final class RemoteStream {
  static final Logger LOG = LoggerFactory.getLogger(StreamClient.class);

  final Options options;
  final Stream name;
  final Connection connection;
  final ControllerImpl controller;
  final DelegationTokenProvider readToken;
  final DelegationTokenProvider writeToken;
  /** Set when the client opens. */
  volatile Policy policy;

  RemoteStream(Options options) {
    this.options = options;
    name = Stream.of(options.stream());
    connection = Connection.acquire(options);
    controller = connection.controller;
    readToken = DelegationTokenProviderFactory.create(controller, segment(0), AccessOperation.READ);
    writeToken = DelegationTokenProviderFactory.create(controller, segment(0), AccessOperation.WRITE);
  }

  Segment segment(long id) {
    return new Segment(name.getScope(), name.getStreamName(), id);
  }

  /** Positions have no stream names, so a segment of another stream must not be taken for one of this stream. */
  long idOf(Segment segment) {
    if (segment.getStream().equals(name)) return segment.getSegmentId();
    throw new MillraceException("Stream " + this + " is an alias or a set, or was switched: it leads to stream "
        + segment.getStream().getScopedName() + ". The connector supports only one stream. Name that one in the option "
        + "'stream', and run the job without its state");
  }

  static Envelope keyed(String key, byte[] value) {
    return new Envelope(key == null ? null : key.getBytes(UTF_8), List.of(), Envelope.NO_TIMESTAMP, value);
  }

  ByteBuffer payloadOf(Envelope event) {
    if (policy.hasMetadata) return ByteBuffer.wrap(event.pack());
    if (!event.headers().isEmpty()) throw needsMetadata("headers");
    if (event.timestamp() != Envelope.NO_TIMESTAMP) throw needsMetadata("timestamps");
    if (event.value() == null) throw needsMetadata("a null value");
    return ByteBuffer.wrap(event.value());
  }

  private MillraceException needsMetadata(String what) {
    return new MillraceException("Stream " + this + " cannot store " + what
        + ". Write to a topic, or to a stream that was created with the policy `metadata: true`");
  }

  /** The action completes the sentence "Cannot ... stream scope/name". */
  <T> T await(String action, Future<T> result) {
    try {
      // Retries end sooner, unless the server accepts requests and never responds.
      return result.get(3, TimeUnit.MINUTES);
    } catch (ExecutionException error) {
      throw failure(action, error.getCause());
    } catch (InterruptedException | TimeoutException error) {
      throw failure(action, error);
    }
  }

  MillraceException failure(String action, Throwable error) {
    if (error instanceof InterruptedException) Thread.currentThread().interrupt();
    if (error instanceof MillraceException) return (MillraceException) error;
    return new MillraceException("Cannot " + action + " stream " + this + ": " + explain(error), error);
  }

  private String explain(Throwable error) {
    Status.Code code = code(error);
    Throwable root = error;
    boolean unreachable = error instanceof TimeoutException;
    for (; root.getCause() != null; root = root.getCause()) unreachable |= root instanceof RetriesExhaustedException;
    String detail = root.getMessage() == null ? root.toString() : root.getMessage();
    if (code == Status.Code.NOT_FOUND || root instanceof InvalidStreamException)
      return "it does not exist at " + options.uri() + ". Create it, or change the option 'stream'";
    if (code == Status.Code.UNAUTHENTICATED)
      return "the server refused the credentials. Check the options 'username' and 'password'";
    if (code == Status.Code.PERMISSION_DENIED || root instanceof AuthenticationException)
      return detail + ". Grant the permission with `millrace user grant`, or change the option 'username'";
    if (code == Status.Code.OUT_OF_RANGE) return detail + ". Run the job without its state, from a new 'start'";
    if (code == Status.Code.INVALID_ARGUMENT && detail.contains("has no segment"))
      return detail + ". If it was recreated, run the job without its state, from a new 'start'";
    if (detail.contains("frame was not SETTINGS"))
      return options.uri() + " does not speak gRPC. Set the option 'uri' to the controller's port, by default 9090";
    if (code == Status.Code.UNAVAILABLE || (unreachable && code == Status.Code.UNKNOWN))
      return "no response from " + options.uri() + " (" + detail + "). Check the options 'uri' and 'tls.ca-file'";
    return detail;
  }

  /** The gRPC status among the causes, or UNKNOWN. */
  static Status.Code code(Throwable error) {
    return Status.fromThrowable(error).getCode();
  }

  /** Throws, unless the user has chosen to skip lost events. */
  void onDataLoss(long segment, long offset) {
    String problem = "Stream " + this + " no longer has segment " + segment + " at offset " + offset
        + ": it was truncated or deleted before the job had read it";
    if (!options.skipsDataLoss())
      throw new MillraceException(problem + ". To continue with the oldest events, set 'on-data-loss' to 'skip'");
    LOG.warn("{}. Skipping the missing events, because 'on-data-loss' is 'skip'", problem);
  }

  @Override
  public String toString() {
    return options.stream();
  }
}
