package io.millrace.connectors;

import java.io.Serializable;
import java.util.UUID;

/** A transaction whose events are all stored. Any process can commit or abort it. Immutable. */
public final class PreparedTransaction implements Serializable {
  private static final long serialVersionUID = 1;

  private final UUID id;
  private final long preparedAtMillis;

  public PreparedTransaction(UUID id, long preparedAtMillis) {
    this.id = id;
    this.preparedAtMillis = preparedAtMillis;
  }

  /** The inverse of {@link #toString}. */
  public static PreparedTransaction parse(String text) {
    String[] parts = text.split("@");
    return new PreparedTransaction(UUID.fromString(parts[0]), Long.parseLong(parts[1]));
  }

  public UUID id() {
    return id;
  }

  /** Milliseconds since 1970. Tells a transaction that the server has forgotten from one that it never knew. */
  public long preparedAtMillis() {
    return preparedAtMillis;
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof PreparedTransaction && id.equals(((PreparedTransaction) other).id);
  }

  @Override
  public int hashCode() {
    return id.hashCode();
  }

  /** A stable form for an engine's state. */
  @Override
  public String toString() {
    return id + "@" + preparedAtMillis;
  }
}
