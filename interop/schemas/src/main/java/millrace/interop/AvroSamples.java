package millrace.interop;

import java.io.ByteArrayOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import org.apache.avro.NameValidator;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.EncoderFactory;
import org.apache.avro.util.RandomData;

/** For the schema in each line of a file, prints Apache Avro's spelling, a tab, and a random value in base64. */
public final class AvroSamples {
  public static void main(String[] args) throws Exception {
    for (String line : Files.readAllLines(Path.of(args[0]))) {
      Schema schema = new Schema.Parser(NameValidator.NO_VALIDATION).setValidateDefaults(false).parse(line);
      System.out.println(schema + "\t" + sample(schema, line.hashCode()));
    }
  }

  /** Returns "-" if the value of a recursive schema does not end. */
  private static String sample(Schema schema, long seed) throws Exception {
    try {
      Object value = new RandomData(schema, 1, seed).iterator().next();
      ByteArrayOutputStream bytes = new ByteArrayOutputStream();
      new GenericDatumWriter<>(schema).write(value, EncoderFactory.get().directBinaryEncoder(bytes, null));
      return Base64.getEncoder().encodeToString(bytes.toByteArray());
    } catch (StackOverflowError endless) {
      return "-";
    }
  }
}
