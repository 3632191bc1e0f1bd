package io.millrace.connectors;

import io.pravega.auth.AuthenticationException;
import io.pravega.client.connection.impl.RawClient;
import io.pravega.common.Exceptions;
import io.pravega.common.util.RetriesExhaustedException;
import io.pravega.shared.protocol.netty.ConnectionFailedException;
import io.pravega.shared.protocol.netty.PravegaNodeUri;
import io.pravega.shared.protocol.netty.Reply;
import io.pravega.shared.protocol.netty.Request;
import io.pravega.shared.protocol.netty.WireCommand;
import io.pravega.shared.protocol.netty.WireCommands.AuthTokenCheckFailed;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/**
 * Sends repeatable requests about one segment, over a pooled socket, and follows the segment to another node. The
 * client's own readers cannot query the index, and block in the middle of an event.
 */
final class SegmentChannel implements AutoCloseable {
  private static final long HEALTHY_NANOS = TimeUnit.SECONDS.toNanos(30);

  private final RemoteStream stream;
  private final String name;
  private volatile PravegaNodeUri node;
  private RawClient client;
  private boolean closed;

  interface Command<T extends Request & WireCommand> {
    T create(long requestId, String segment, String token);
  }

  SegmentChannel(RemoteStream stream, long segment) {
    this.stream = stream;
    name = stream.segment(segment).getScopedName();
  }

  static <T extends Request & WireCommand> CompletableFuture<Reply> sendOnce(
      RemoteStream stream, long segment, Command<T> command) {
    SegmentChannel channel = new SegmentChannel(stream, segment);
    return channel.send(command).whenComplete((reply, error) -> channel.close());
  }

  <T extends Request & WireCommand> CompletableFuture<Reply> send(Command<T> command) {
    CompletableFuture<Reply> result = new CompletableFuture<>();
    attempt(command, 1, result);
    return result;
  }

  private <T extends Request & WireCommand> void attempt(
      Command<T> command, int count, CompletableFuture<Reply> result) {
    long began = System.nanoTime();
    client().thenCompose(raw -> stream.readToken.retrieveToken().thenCompose(token -> {
      long id = raw.getFlow().getNextSequenceNumber();
      return raw.sendRequest(id, command.create(id, name, token));
    })).whenComplete((reply, error) -> {
      Throwable cause = error == null ? refusal(reply) : Exceptions.unwrap(error);
      if (cause == null) result.complete(reply);
      else if (!(cause instanceof ConnectionFailedException)) result.completeExceptionally(cause);
      // A read at the tail can wait through many separate outages.
      else if (System.nanoTime() - began > HEALTHY_NANOS) retry(command, 1, result);
      else if (count < Connection.ATTEMPTS) retry(command, count + 1, result);
      else result.completeExceptionally(new RetriesExhaustedException(cause));
    });
  }

  private <T extends Request & WireCommand> void retry(Command<T> command, int count, CompletableFuture<Reply> result) {
    long delay = Math.min(Connection.BACKOFF_MILLIS_MAX, 5L << Math.min(count, 10));
    stream.connection.executor.schedule(() -> {
      disconnect();
      stream.controller.updateStaleValueInCache(name, node);
      attempt(command, count, result);
    }, delay, TimeUnit.MILLISECONDS);
  }

  private Exception refusal(Reply reply) {
    if (!(reply instanceof AuthTokenCheckFailed)) return null;
    AuthTokenCheckFailed refusal = (AuthTokenCheckFailed) reply;
    if (!refusal.isTokenExpired()) return new AuthenticationException(refusal.getServerStackTrace());
    stream.readToken.signalTokenExpired();
    return new ConnectionFailedException("The token has expired");
  }

  private synchronized CompletableFuture<RawClient> client() {
    if (closed) return CompletableFuture.failedFuture(new CancellationException());
    if (client != null) return CompletableFuture.completedFuture(client);
    return stream.controller.getEndpointForSegment(name).thenApply(this::connect);
  }

  private synchronized RawClient connect(PravegaNodeUri found) {
    if (closed) throw new CancellationException();
    node = found;
    client = new RawClient(found, stream.connection.pool);
    return client;
  }

  private synchronized void disconnect() {
    if (client != null) client.close();
    client = null;
  }

  @Override
  public synchronized void close() {
    closed = true;
    disconnect();
  }
}
