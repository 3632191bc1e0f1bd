package io.millrace.beam;

import io.millrace.connectors.EventWriter;
import io.millrace.connectors.Options;

/** Writes at least once: a bundle ends when its events are durable, and a retry writes them again. */
final class WriteEventsFn<T> extends ClientFn<T, Void> {
  private static final long serialVersionUID = 1;

  private final MillraceIO.Write<T> write;
  private transient EventWriter writer;

  WriteEventsFn(Options options, MillraceIO.Write<T> write) {
    super(options);
    this.write = write;
  }

  @ProcessElement
  public void process(@Element T element) {
    if (writer == null) writer = client.writer();
    writer.write(write.eventOf(element));
  }

  @FinishBundle
  public void finishBundle() {
    if (writer != null) writer.flush();
  }

  @Override
  void release() {
    if (writer != null) writer.close();
    writer = null;
  }
}
