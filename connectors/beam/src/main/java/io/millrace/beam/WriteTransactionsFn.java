package io.millrace.beam;

import io.millrace.connectors.Options;
import io.millrace.connectors.PreparedTransaction;
import io.millrace.connectors.Transaction;
import org.apache.beam.sdk.transforms.windowing.GlobalWindow;

/** Writes each bundle in a transaction. The id from a failed bundle is discarded, and so is never committed. */
final class WriteTransactionsFn<T> extends ClientFn<T, PreparedTransaction> {
  private static final long serialVersionUID = 1;

  private final MillraceIO.Write<T> write;
  private transient Transaction transaction;

  WriteTransactionsFn(Options options, MillraceIO.Write<T> write) {
    super(options);
    this.write = write;
  }

  /** A runner may reuse this function after another step has failed the bundle. */
  @StartBundle
  public void startBundle() {
    release();
  }

  @ProcessElement
  public void process(@Element T element) {
    if (transaction == null) transaction = client.begin();
    transaction.write(write.eventOf(element));
  }

  @FinishBundle
  public void finishBundle(FinishBundleContext context) {
    if (transaction == null) return;
    context.output(transaction.prepare(), GlobalWindow.INSTANCE.maxTimestamp(), GlobalWindow.INSTANCE);
    release();
  }

  /** Aborts the transaction unless it is prepared. */
  @Override
  void release() {
    if (transaction != null) transaction.close();
    transaction = null;
  }
}
