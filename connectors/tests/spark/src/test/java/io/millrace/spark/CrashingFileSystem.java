package io.millrace.spark;

import java.io.IOException;
import java.net.URI;
import java.util.function.Consumer;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RawLocalFileSystem;
import org.apache.hadoop.fs.permission.FsPermission;

/**
 * Local files under {@code crash://}. Each step of a checkpoint is a rename, so a test can end a query at any of them.
 * A restarted query has nothing but the checkpoint, like a new driver.
 */
public final class CrashingFileSystem extends RawLocalFileSystem {
  static final String MESSAGE = "The driver dies here";

  private record Crash(String path, boolean renames, Consumer<Path> lastAction) {}

  private static volatile Crash crash;

  /** Fails instead of storing a file whose path ends with the pattern. */
  static void crashBefore(String path) {
    crash = new Crash(path, false, file -> {});
  }

  /** Stores such a file, passes it to the action, and fails. */
  static void crashAfter(String path, Consumer<Path> lastAction) {
    crash = new Crash(path, true, lastAction);
  }

  static void disarm() {
    crash = null;
  }

  @Override
  public boolean rename(Path from, Path to) throws IOException {
    Crash due = crash;
    if (due == null || !to.toString().matches(".*/" + due.path)) return super.rename(from, to);
    disarm();
    if (due.renames) super.rename(from, to);
    due.lastAction.accept(to);
    throw new IllegalStateException(MESSAGE);
  }

  @Override
  public URI getUri() {
    return URI.create("crash:///");
  }

  /** Hadoop would start a process for each file. */
  @Override
  public void setPermission(Path path, FsPermission permission) {}
}
