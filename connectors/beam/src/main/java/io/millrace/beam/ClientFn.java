package io.millrace.beam;

import io.millrace.connectors.Options;
import io.millrace.connectors.StreamClient;
import org.apache.beam.sdk.transforms.DoFn;

/** A function that has a client from setup to teardown. Beam tears a function down after any failed bundle. */
abstract class ClientFn<InputT, OutputT> extends DoFn<InputT, OutputT> {
  private static final long serialVersionUID = 1;

  private final Options options;
  transient StreamClient client;

  ClientFn(Options options) {
    this.options = options;
  }

  @Setup
  public void setup() {
    client = StreamClient.open(options);
  }

  @Teardown
  public void teardown() {
    try {
      release();
    } finally {
      if (client != null) client.close();
      client = null;
    }
  }

  /** Closes what the function has opened with the client. */
  void release() {}
}
