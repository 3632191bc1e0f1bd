package io.millrace.spark;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.millrace.connectors.MillraceException;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.util.List;
import java.util.UUID;
import java.util.function.Supplier;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.spark.sql.SparkSession;

/**
 * Numbered entries in a query's checkpoint directory, of which only the newest is kept. An entry is a file that appears
 * by a rename, like Spark's own. Spark's classes for this differ between its versions.
 */
final class CheckpointLog {
  private static final String VERSION = "v1";

  private final Path directory;
  private final String stream;

  CheckpointLog(String directory, String stream) {
    this.directory = new Path(directory);
    this.stream = stream;
  }

  /**
   * Returns the lines of an entry, after storing them if the entry is new.
   *
   * @throws MillraceException if a later entry exists
   */
  List<String> computeIfAbsent(long number, Supplier<List<String>> lines) {
    try {
      FileSystem files = directory.getFileSystem(SparkSession.active().sessionState().newHadoopConf());
      Path entry = new Path(directory, Long.toString(number));
      if (files.exists(entry)) return read(files, entry);
      FileStatus[] older = files.exists(directory) ? files.listStatus(directory) : new FileStatus[0];
      for (FileStatus file : older) {
        String name = file.getPath().getName();
        if (name.matches("\\d+") && Long.parseLong(name) > number)
          throw new MillraceException("Spark runs batch " + number + ", but stream " + stream + " already has batch "
              + name + ". Files of the checkpoint were deleted, or two drivers use it. Set a new 'checkpointLocation'");
      }
      List<String> stored = lines.get();
      Path temporary = new Path(directory, number + "." + UUID.randomUUID() + ".tmp");
      try (OutputStream out = files.create(temporary)) {
        out.write((VERSION + "\n" + String.join("\n", stored)).getBytes(UTF_8));
      }
      if (!files.rename(temporary, entry)) throw new IOException("Cannot rename " + temporary + " to " + entry);
      for (FileStatus file : older) files.delete(file.getPath(), false);
      return stored;
    } catch (IOException error) {
      throw new UncheckedIOException(
          "Cannot keep the state of stream " + stream + " in " + directory + ". Check 'checkpointLocation'", error);
    }
  }

  private static List<String> read(FileSystem files, Path entry) throws IOException {
    try (InputStream in = files.open(entry)) {
      List<String> lines = List.of(new String(in.readAllBytes(), UTF_8).split("\n"));
      if (!lines.get(0).equals(VERSION)) throw new IOException(entry + " is damaged, or from a newer connector");
      return lines.subList(1, lines.size());
    }
  }
}
