package millrace.interop;

import io.grpc.Status;
import io.pravega.client.admin.KeyValueTableManager;
import io.pravega.client.tables.KeyValueTableConfiguration;
import java.util.List;

/** Requests that this version does not support must fail immediately with a clear error, and change nothing. */
final class UnservedCases {
    private UnservedCases() {
    }

    static List<Case> all() {
        return List.of(Case.of("refused: key-value tables", UnservedCases::refused).oursOnly());
    }

    private static void refused(Fixture fixture) throws Exception {
        KeyValueTableManager tables = fixture.closing(KeyValueTableManager.create(fixture.config));
        Expect.refused(Status.Code.UNIMPLEMENTED, "making a key-value table", () -> tables.createKeyValueTable(fixture.scope, "table",
                KeyValueTableConfiguration.builder().partitionCount(1).primaryKeyLength(8).secondaryKeyLength(8).build()));
        Expect.that(!tables.listKeyValueTables(fixture.scope).hasNext(), "there is no key-value table");
    }
}
