package millrace.interop;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.Status;
import io.pravega.client.admin.KeyValueTableManager;
import io.pravega.client.control.impl.Controller;
import io.pravega.client.stream.Stream;
import io.pravega.client.stream.impl.WriterPosition;
import io.pravega.client.tables.KeyValueTableConfiguration;
import java.util.List;
import java.util.Map;

/** Requests that this version does not support must fail immediately with a clear error, and change nothing. */
final class UnservedCases {
    private UnservedCases() {
    }

    static List<Case> all() {
        return List.of(Case.of("refused: watermarks and key-value tables", UnservedCases::refused).oursOnly());
    }

    private static void refused(Fixture fixture) throws Exception {
        Stream stream = fixture.stream("stream", 1);
        Controller controller = fixture.controller();
        Expect.refused(Status.Code.UNIMPLEMENTED, "noting a time", () ->
                controller.noteTimestampFromWriter("writer", stream, 1, new WriterPosition(Map.of())).get());
        Expect.refused(Status.Code.UNIMPLEMENTED, "removing a writer", () -> controller.removeWriter("writer", stream).get());
        KeyValueTableManager tables = fixture.closing(KeyValueTableManager.create(fixture.config));
        Expect.refused(Status.Code.UNIMPLEMENTED, "making a key-value table", () -> tables.createKeyValueTable(fixture.scope, "table",
                KeyValueTableConfiguration.builder().partitionCount(1).primaryKeyLength(8).secondaryKeyLength(8).build()));
        Expect.that(!tables.listKeyValueTables(fixture.scope).hasNext(), "there is no key-value table");
        // This call does not wait for an answer. The writer must stay usable.
        var plain = fixture.writer("stream");
        plain.noteTime(1);
        plain.writeEvent("key", "event".getBytes(UTF_8)).get();
        Expect.equal(Readers.batch(fixture, stream).size(), 1, "the number of events");
    }
}
