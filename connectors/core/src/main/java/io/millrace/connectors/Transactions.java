package io.millrace.connectors;

import static io.millrace.connectors.RemoteStream.LOG;

import com.google.protobuf.UnknownFieldSet;
import io.grpc.Status.Code;
import io.pravega.client.control.impl.ModelHelper;
import io.pravega.client.stream.Transaction.PingStatus;
import io.pravega.client.stream.Transaction.Status;
import io.pravega.client.stream.TxnFailedException;
import io.pravega.client.stream.impl.TxnSegments;
import io.pravega.common.Exceptions;
import io.pravega.controller.stream.api.grpc.v1.Controller.PingTxnRequest;
import io.pravega.controller.stream.api.grpc.v1.Controller.PingTxnStatus;
import io.pravega.controller.stream.api.grpc.v1.ControllerServiceGrpc;
import java.time.Instant;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Begins and ends transactions, and renews their leases. {@link StreamClient} documents the methods. */
final class Transactions {
  /** The reason with which Millrace refuses a lease. It has the limits in milliseconds. */
  private static final Pattern LEASE_LIMITS = Pattern.compile("lease-(\\d+)-(\\d+)");
  /** The field {@code prepare} of PingTxnRequest in Millrace's Controller.proto. */
  private static final UnknownFieldSet PREPARE =
      UnknownFieldSet.newBuilder().addField(1001, UnknownFieldSet.Field.newBuilder().addVarint(1).build()).build();

  private final Chain chain;
  /** For an alias, the server finds the stream of a transaction by its id. */
  private final RemoteStream stream;
  private final Map<UUID, Future<?>> renewals = new ConcurrentHashMap<>();
  private volatile long leaseMillis;

  Transactions(Chain chain) {
    this.chain = chain;
    stream = chain.named;
    leaseMillis = stream.options.transactionLease().toMillis();
  }

  Transaction begin() {
    long lease = leaseMillis;
    TxnSegments begun;
    try {
      begun = stream.await("begin a transaction in", stream.controller.createTransaction(stream.name, lease));
    } catch (MillraceException error) {
      Matcher limits = LEASE_LIMITS.matcher(RemoteStream.reason(error));
      if (!limits.matches()) throw error;
      long longest = Long.parseLong(limits.group(2));
      if (lease <= longest)
        throw stream.options.invalid(Options.TRANSACTION_LEASE, "at least " + limits.group(1) + "ms");
      LOG.warn("The server limits the 'transaction-lease' for stream {} to {} s. A job that is down for longer loses "
          + "its uncommitted events. Raise the server's --transaction-lease-max", stream, longest / 1000);
      leaseMillis = longest;
      return begin();
    }
    RemoteStream target = chain.target(begun.getStreamSegments().getSegments().iterator().next());
    UUID id = begun.getTxnId();
    long period = Math.min(lease / 4, 60_000);
    renewals.put(id,
        stream.connection.executor.scheduleWithFixedDelay(() -> renew(id), period, period, TimeUnit.MILLISECONDS));
    return new Transaction(target, this, begun);
  }

  /** Makes a switch wait for the transaction instead of aborting it. False if it is aborted already. */
  boolean prepare(UUID id) {
    PingTxnRequest request = PingTxnRequest.newBuilder().setStreamInfo(stream.info())
        .setTxnId(ModelHelper.decode(id)).setLease(leaseMillis).setUnknownFields(PREPARE).build();
    var method = ControllerServiceGrpc.getPingTransactionMethod();
    PingTxnStatus.Status status = stream.call("prepare transaction " + id + " in", method, request).getStatus();
    return status != PingTxnStatus.Status.ABORTED && status != PingTxnStatus.Status.UNKNOWN;
  }

  private void renew(UUID id) {
    stream.controller.pingTransaction(stream.name, id, leaseMillis).whenComplete((status, error) -> {
      if (error == null ? status != PingStatus.OPEN : RemoteStream.code(error) == Code.NOT_FOUND) stopRenewing(id);
    });
  }

  private void stopRenewing(UUID id) {
    Future<?> renewal = renewals.remove(id);
    if (renewal != null) renewal.cancel(false);
  }

  void commit(PreparedTransaction transaction) {
    UUID id = transaction.id();
    // Unlike the client's Transaction.commit(), this request succeeds again for a committed transaction.
    boolean committed = stream.await("commit transaction " + id + " in",
        stream.controller.commitTransaction(stream.name, "", null, id).handle((done, error) -> {
          if (error == null || Exceptions.unwrap(error) instanceof TxnFailedException) return error == null;
          throw new CompletionException(Exceptions.unwrap(error));
        }));
    stopRenewing(id);
    if (committed) return;
    boolean known = status(id) != null;
    String problem = "Transaction " + id + " of stream " + stream + (known
        ? " expired or was aborted, so its events are lost"
        : " from " + Instant.ofEpochMilli(transaction.preparedAtMillis())
            + " is unknown to the server. Its events are lost unless it was committed before the job stopped");
    if (!stream.options.skipsExpiredTransactions())
      throw new MillraceException(problem + ". To continue, set 'on-expired-transaction' to 'skip'. To survive longer "
          + "outages, raise " + (known ? "'transaction-lease'" : "the server's --transaction-retention"));
    LOG.warn("{}. Continuing, because 'on-expired-transaction' is 'skip'", problem);
  }

  void awaitCommitted(UUID id) {
    try {
      for (long pause = 2; status(id) == Status.COMMITTING; pause = Math.min(2 * pause, 200)) Thread.sleep(pause);
    } catch (InterruptedException error) {
      throw stream.failure("wait for a commit in", error);
    }
  }

  CompletableFuture<Void> abort(UUID id) {
    stopRenewing(id);
    return stream.controller.abortTransaction(stream.name, id);
  }

  /** Null if the server does not know the transaction. */
  Status status(UUID id) {
    try {
      return stream.await("look up transaction " + id + " in",
          stream.controller.checkTransactionStatus(stream.name, id));
    } catch (MillraceException error) {
      if (RemoteStream.code(error) == Code.NOT_FOUND) return null;
      throw error;
    }
  }

  void close() {
    renewals.keySet().forEach(this::stopRenewing);
  }
}
