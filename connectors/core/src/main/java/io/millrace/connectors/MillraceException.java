package io.millrace.connectors;

import java.util.regex.Pattern;

/** A failure whose message names the stream and says what to do. Connectors let it fail the job. */
public final class MillraceException extends RuntimeException {
  private static final long serialVersionUID = 1;
  /** A stored {@code scope/stream}. Paths and segments have more slashes. */
  private static final Pattern STREAM = Pattern.compile("(?<![\\w./-])[\\w.-]+/[\\w.-]++(?!/)");

  public MillraceException(String message) {
    super(withWrittenNames(message));
  }

  public MillraceException(String message, Throwable cause) {
    super(withWrittenNames(message), cause);
  }

  private static String withWrittenNames(String message) {
    return STREAM.matcher(message).replaceAll(found -> Options.writtenName(found.group()));
  }
}
