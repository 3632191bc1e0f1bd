package millrace.interop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.common.utils.internals.Exit;

/** Runs Kafka's command-line tools in this JVM, one at a time. */
final class Tools {
    private Tools() {
    }

    /** Returns what the tool has printed. Throws unless its exit status is 0. */
    static String run(String main, String[] args, String input) throws Exception {
        ByteArrayOutputStream output = new ByteArrayOutputStream();
        // A tool may catch the exception and exit again, so the first status counts.
        CompletableFuture<Integer> status = new CompletableFuture<>();
        Exit.setExitProcedure((code, message) -> {
            status.complete(code);
            if (code != 0) {
                throw new IllegalStateException("exit " + code);
            }
        });
        Exit.setShutdownHookAdder((name, hook) -> { });
        System.setIn(new ByteArrayInputStream(input.getBytes(UTF_8)));
        System.setOut(new PrintStream(output, true, UTF_8));
        try {
            Class.forName("org.apache.kafka.tools." + main).getMethod("main", String[].class).invoke(null, (Object) args);
        } catch (InvocationTargetException e) {
            if (!status.isDone()) {
                throw e;
            }
        }
        if (status.getNow(0) != 0) {
            throw new IllegalStateException(main + " ended with " + status.get() + ": " + output.toString(UTF_8));
        }
        return output.toString(UTF_8);
    }
}
