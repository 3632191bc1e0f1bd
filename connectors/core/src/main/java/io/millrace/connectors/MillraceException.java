package io.millrace.connectors;

/** A failure whose message names the stream and says what to do. Connectors let it fail the job. */
public final class MillraceException extends RuntimeException {
  private static final long serialVersionUID = 1;

  public MillraceException(String message) {
    super(message);
  }

  public MillraceException(String message, Throwable cause) {
    super(message, cause);
  }
}
