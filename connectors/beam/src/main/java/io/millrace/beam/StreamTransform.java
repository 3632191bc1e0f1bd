package io.millrace.beam;

import io.millrace.connectors.Options;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import org.apache.beam.sdk.transforms.PTransform;
import org.apache.beam.sdk.transforms.display.DisplayData;
import org.apache.beam.sdk.values.PInput;
import org.apache.beam.sdk.values.POutput;

/** The settings that reads and writes share. Transforms are immutable: each {@code with} method returns a copy. */
public abstract class StreamTransform<InputT extends PInput, OutputT extends POutput,
    SelfT extends StreamTransform<InputT, OutputT, SelfT>> extends PTransform<InputT, OutputT> implements Cloneable {
  private static final long serialVersionUID = 1;
  private static final List<String> CONNECTION_OPTIONS =
      List.of(Options.URI, Options.STREAM, Options.USERNAME, Options.PASSWORD, Options.TLS_CA_FILE);

  private TreeMap<String, String> values = new TreeMap<>();

  StreamTransform() {}

  /** The controller's address: {@code tcp://HOST:PORT} or {@code tls://HOST:PORT}. Default: tcp://localhost:9090. */
  public SelfT withUri(String uri) {
    return with(Options.URI, uri);
  }

  /** The stream, as {@code scope/name}. Required. */
  public SelfT withStream(String stream) {
    return with(Options.STREAM, stream);
  }

  /** The password becomes part of the serialized pipeline, but not of its display data. */
  public SelfT withCredentials(String username, String password) {
    return withOptions(Map.of(Options.USERNAME, username, Options.PASSWORD, password));
  }

  /** A PEM file with the CA certificate, present on every worker. Default: the JVM's trust store. */
  public SelfT withTlsCaFile(String path) {
    return with(Options.TLS_CA_FILE, path);
  }

  /** Sets options by the names that all Millrace connectors use, such as {@code uri} and {@code on-data-loss}. */
  public SelfT withOptions(Map<String, String> options) {
    SelfT copy = copy();
    StreamTransform<InputT, OutputT, SelfT> base = copy;
    base.values = new TreeMap<>(values);
    base.values.putAll(options);
    return copy;
  }

  @Override
  public void populateDisplayData(DisplayData.Builder builder) {
    values.forEach((key, value) -> {
      if (!key.equals(Options.PASSWORD)) builder.addIfNotNull(DisplayData.item(key, value));
    });
  }

  SelfT with(String key, String value) {
    return withOptions(Map.of(key, Objects.requireNonNull(value, key)));
  }

  /** Refuses other options than these and those of the connection, because they would have no effect. */
  Options options(List<String> supported) {
    Options options = Options.of(values);
    for (String key : values.keySet()) {
      if (CONNECTION_OPTIONS.contains(key) || supported.contains(key)) continue;
      throw new IllegalArgumentException(getName() + " does not support the option '" + key + "' for stream "
          + options.stream() + ". Remove it. The options are " + CONNECTION_OPTIONS + " and " + supported);
    }
    return options;
  }

  @SuppressWarnings("unchecked")
  SelfT copy() {
    try {
      return (SelfT) clone();
    } catch (CloneNotSupportedException error) {
      throw new AssertionError(error);
    }
  }
}
