package millrace.bench;

import java.net.URI;
import java.util.HashMap;
import java.util.Map;

/** The parameters of a run, from arguments {@code name=value} that {@code workload.ts} describes. */
final class Spec {
    final URI uri;
    /** The file with the authority of the server, or null. */
    final String ca;
    final String scope;
    final String stream;
    final int eventBytes;
    final int segments;
    final int writers;
    final boolean reader;
    final long warmupMs;
    final long measureMs;
    /** The number of events per transaction, or 0 for a load without transactions. */
    final int transactionEvents;
    private final String load;

    Spec(String[] args) {
        Map<String, String> values = new HashMap<>();
        for (String arg : args) {
            int at = arg.indexOf('=');
            if (at < 1) {
                throw new IllegalArgumentException("An argument is name=value, not '" + arg + "'");
            }
            values.put(arg.substring(0, at), arg.substring(at + 1));
        }
        uri = URI.create(need(values, "uri"));
        ca = values.get("ca");
        scope = need(values, "scope");
        stream = need(values, "stream");
        eventBytes = Integer.parseInt(need(values, "eventBytes"));
        segments = Integer.parseInt(need(values, "segments"));
        writers = Integer.parseInt(need(values, "writers"));
        reader = Integer.parseInt(need(values, "readers")) > 0;
        warmupMs = Long.parseLong(need(values, "warmupMs"));
        measureMs = Long.parseLong(need(values, "measureMs"));
        load = need(values, "load");
        transactionEvents = load.equals("transactions") ? Integer.parseInt(need(values, "transactionEvents")) : 0;
    }

    boolean single() {
        return load.equals("single");
    }

    /** Events per second, or 0 for full speed. */
    double perSecond() {
        return load.equals("max") ? 0 : Double.parseDouble(load);
    }

    private static String need(Map<String, String> values, String name) {
        String value = values.get(name);
        if (value == null) {
            throw new IllegalArgumentException("The argument " + name + "=... is missing");
        }
        return value;
    }
}
