package io.millrace.serializer;

import java.util.Objects;

/** A header of an event. An event can have several with the same key. */
public final class Header {
  private final String key;
  private final byte[] value;

  /** @param value may be null. The array is not copied. */
  public Header(String key, byte[] value) {
    this.key = Objects.requireNonNull(key, "A header needs a key");
    this.value = value;
  }

  public String key() {
    return key;
  }

  /** May be null. */
  public byte[] value() {
    return value;
  }
}
