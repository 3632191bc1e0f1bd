package io.millrace.beam;

import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import java.util.ArrayList;
import java.util.List;

/** Commits transactions. A retry gets the same ids, and committing one again has no effect. */
final class CommitFn extends ClientFn<PreparedTransaction, Void> {
  private static final long serialVersionUID = 1;

  private final List<PreparedTransaction> committing = new ArrayList<>();

  CommitFn(Options options) {
    super(options);
  }

  @RequiresStableInput
  @ProcessElement
  public void process(@Element PreparedTransaction transaction) {
    client.commit(transaction);
    committing.add(transaction);
  }

  /** When a pipeline has finished, its events must be readable. */
  @FinishBundle
  public void finishBundle() {
    client.awaitCommitted(committing);
    committing.clear();
  }
}
