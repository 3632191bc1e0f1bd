package millrace.interop;

import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Each line of a file has a reader's schema, a tab and a writer's schema. Prints Apache Avro's verdict on each. */
public final class AvroVerdicts {
  public static void main(String[] args) throws Exception {
    for (String line : Files.readAllLines(Path.of(args[0]))) {
      String[] pair = line.split("\t");
      Schema reader = parse(pair[0]);
      Schema writer = parse(pair[1]);
      System.out.println(SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType());
    }
  }

  /** Apache Avro's check of defaults throws for some recursive records. */
  private static Schema parse(String text) {
    return new Schema.Parser().setValidateDefaults(false).parse(text);
  }
}
