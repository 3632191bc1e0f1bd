package io.millrace.flink.sink;

import io.millrace.connectors.Options;
import io.millrace.connectors.StreamClient;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.annotation.Internal;
import org.apache.flink.api.connector.sink2.Committer;

/**
 * Commits the transactions that Flink passes, which come in the order of their checkpoints.
 *
 * <p>A failure is thrown, and Flink repeats the commit after the restart. {@code retryLater} could let a later
 * transaction overtake this one, and {@code signalFailedWithKnownReason} would drop its events with only a log line.
 */
@Internal
public final class MillraceCommitter implements Committer<MillraceCommittable> {
  private final Options options;
  private final Map<String, StreamClient> clients = new HashMap<>();

  public MillraceCommitter(Options options) {
    this.options = options;
  }

  @Override
  public void commit(Collection<CommitRequest<MillraceCommittable>> requests) {
    for (CommitRequest<MillraceCommittable> request : requests) {
      MillraceCommittable committable = request.getCommittable();
      StreamClient client =
          clients.computeIfAbsent(committable.stream, name -> StreamClient.open(options.with(Options.STREAM, name)));
      client.commit(committable.transaction);
      // Flink does not say which commit is the last, and the output of a finished job must be readable.
      client.awaitCommitted(List.of(committable.transaction));
    }
  }

  @Override
  public void close() {
    clients.values().forEach(StreamClient::close);
  }
}
