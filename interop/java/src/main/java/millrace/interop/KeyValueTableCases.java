package millrace.interop;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.Status;
import io.pravega.client.KeyValueTableFactory;
import io.pravega.client.admin.KeyValueTableManager;
import io.pravega.client.stream.DeleteScopeFailedException;
import io.pravega.client.tables.BadKeyVersionException;
import io.pravega.client.tables.Insert;
import io.pravega.client.tables.IteratorItem;
import io.pravega.client.tables.KeyValueTable;
import io.pravega.client.tables.KeyValueTableClientConfiguration;
import io.pravega.client.tables.KeyValueTableConfiguration;
import io.pravega.client.tables.KeyValueTableIterator;
import io.pravega.client.tables.Put;
import io.pravega.client.tables.Remove;
import io.pravega.client.tables.TableEntry;
import io.pravega.client.tables.TableKey;
import io.pravega.client.tables.TableModification;
import io.pravega.client.tables.Version;
import io.pravega.common.util.AsyncIterator;
import io.pravega.common.util.RetriesExhaustedException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Random;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** Key-value tables, through the public API of the client. Primary and secondary key are one int each. */
final class KeyValueTableCases {
    private static final String NAME = "table";

    private KeyValueTableCases() {
    }

    static List<Case> all() {
        return List.of(
                Case.of("key-value tables: created once, described, listed, deleted", KeyValueTableCases::life),
                Case.of("key-value tables: conditional and batch updates", KeyValueTableCases::updates),
                Case.of("key-value tables: a version for a missing key is a bad version", KeyValueTableCases::missing),
                Case.of("key-value tables: iterators are sorted across partitions", KeyValueTableCases::iterators),
                Case.of("key-value tables: the largest values and batches, and larger ones", KeyValueTableCases::sizes),
                Case.of("key-value tables: versions and iterators of a deleted table fail", KeyValueTableCases::deleted),
                Case.of("key-value tables: a scope with a table is deleted only recursively", KeyValueTableCases::scopes).oursOnly(),
                Case.of("key-value tables: long keys and the name of another client's table are refused", KeyValueTableCases::refused)
                        .oursOnly());
    }

    static KeyValueTableConfiguration partitions(int count) {
        return KeyValueTableConfiguration.builder().partitionCount(count).primaryKeyLength(4).secondaryKeyLength(4).build();
    }

    static ByteBuffer number(int value) {
        return ByteBuffer.allocate(4).putInt(0, value);
    }

    static TableKey key(int primary, int secondary) {
        return new TableKey(number(primary), number(secondary));
    }

    static <T> List<T> drain(AsyncIterator<IteratorItem<T>> pages) {
        List<T> items = new ArrayList<>();
        pages.asIterator().forEachRemaining(page -> items.addAll(page.getItems()));
        return items;
    }

    private static ByteBuffer text(String value) {
        return ByteBuffer.wrap(value.getBytes(UTF_8));
    }

    private static KeyValueTableManager manager(Fixture fixture) {
        return fixture.closing(KeyValueTableManager.create(fixture.config));
    }

    private static KeyValueTable create(Fixture fixture, int partitions) {
        Expect.that(manager(fixture).createKeyValueTable(fixture.scope, NAME, partitions(partitions)), "the table is new");
        // The client takes a missing segment for a failed connection, and by default retries for two minutes.
        var impatient = KeyValueTableClientConfiguration.builder().retryAttempts(3).build();
        KeyValueTableFactory factory = fixture.closing(KeyValueTableFactory.withScope(fixture.scope, fixture.config));
        return fixture.closing(factory.forKeyValueTable(NAME, impatient));
    }

    private static List<String> names(KeyValueTableManager tables, String scope) {
        List<String> names = new ArrayList<>();
        tables.listKeyValueTables(scope).forEachRemaining(info -> names.add(info.getKeyValueTableName()));
        Collections.sort(names);
        return names;
    }

    private static void life(Fixture fixture) throws Exception {
        KeyValueTableManager tables = manager(fixture);
        String scope = fixture.scope;
        fixture.stream("b", 1);
        Expect.that(tables.createKeyValueTable(scope, "b", partitions(3)), "a table may have the name of a stream");
        Expect.that(!tables.createKeyValueTable(scope, "b", partitions(5)), "a table is created once");
        tables.createKeyValueTable(scope, "a", partitions(1));
        Expect.equal(fixture.controller().getKeyValueTableConfiguration(scope, "b").get(), partitions(3), "the configuration");
        Expect.equal(names(tables, scope), List.of("a", "b"), "the tables");
        Expect.that(tables.deleteKeyValueTable(scope, "b"), "the table is deleted");
        Expect.that(!tables.deleteKeyValueTable(scope, "b"), "a table is deleted once");
        Expect.equal(names(tables, scope), List.of("a"), "the tables");
        Expect.that(fixture.streams.checkStreamExists(scope, "b"), "the stream stays");
        Expect.fails(IllegalArgumentException.class, "describing no table", () ->
                fixture.controller().getKeyValueTableConfiguration(scope, "b").get());
        Expect.refused(Status.Code.NOT_FOUND, "opening no table", () ->
                fixture.controller().getCurrentSegmentsForKeyValueTable(scope, "b").get());
        Expect.fails(IllegalArgumentException.class, "creating in no scope", () ->
                tables.createKeyValueTable(scope + "-none", "a", partitions(1)));
    }

    private static void updates(Fixture fixture) throws Exception {
        KeyValueTable table = create(fixture, 3);
        TableKey key = key(1, 1);
        TableKey other = key(1, 2);
        Version first = table.update(new Insert(key, text("1"))).get();
        Expect.fails(BadKeyVersionException.class, "a second insert", () -> table.update(new Insert(key, text("x"))).get());
        Version second = table.update(new Put(key, text("2"), first)).get();
        Expect.fails(BadKeyVersionException.class, "a put at an old version", () -> table.update(new Put(key, text("x"), first)).get());
        Expect.fails(BadKeyVersionException.class, "a removal at an old version", () -> table.update(new Remove(key, first)).get());
        Expect.fails(BadKeyVersionException.class, "a batch with one old version", () ->
                table.update(List.of(new Insert(other, text("x")), new Put(key, text("x"), first))).get());
        Expect.that(table.exists(key).get() && !table.exists(other).get(), "failed updates change nothing");
        Expect.equal(table.get(key).get().getValue(), text("2"), "the value");

        List<Version> versions = table.update(List.of(new Insert(other, text("3")), new Put(key, text("4"), second))).get();
        List<TableEntry> read = table.getAll(List.of(other, key(2, 1), key)).get();
        Expect.equal(read.get(1), null, "a missing entry");
        Expect.equal(List.of(read.get(0).getValue(), read.get(2).getValue()), List.of(text("3"), text("4")), "the values");
        Expect.equal(List.of(read.get(0).getVersion(), read.get(2).getVersion()), versions, "the versions");
        table.update(List.of(new Remove(other, versions.get(0)), new Remove(key))).get();
        Expect.equal(drain(table.iterator().maxIterationSize(10).all().keys()), List.of(), "the keys");
    }

    /** The client's Javadoc promises NoSuchKeyException, which Pravega 0.13 does not throw here. */
    private static void missing(Fixture fixture) throws Exception {
        KeyValueTable table = create(fixture, 3);
        TableKey present = key(1, 1);
        TableKey removed = key(1, 2);
        Version current = table.update(new Insert(present, text("1"))).get();
        Version old = table.update(new Insert(removed, text("2"))).get();
        table.update(new Remove(removed)).get();
        for (TableKey key : List.of(key(1, 3), removed)) {
            Expect.fails(BadKeyVersionException.class, "a put", () -> table.update(new Put(key, text("x"), old)).get());
            Expect.fails(BadKeyVersionException.class, "a removal", () -> table.update(new Remove(key, old)).get());
            Expect.fails(BadKeyVersionException.class, "a batch of puts", () ->
                    table.update(List.of(new Put(present, text("x"), current), new Put(key, text("x"), old))).get());
            Expect.fails(BadKeyVersionException.class, "a batch of removals", () ->
                    table.update(List.of(new Remove(present, current), new Remove(key, old))).get());
            Expect.that(!table.exists(key).get(), "the key is still missing");
            table.update(new Remove(key)).get();
        }
        Expect.equal(table.get(present).get().getValue(), text("1"), "the value");
    }

    private static void iterators(Fixture fixture) throws Exception {
        KeyValueTable table = create(fixture, 4);
        // In unsigned order, negative numbers come last.
        List<Integer> primaries = IntStream.concat(IntStream.range(0, 20), IntStream.range(-20, 0)).boxed().collect(Collectors.toList());
        List<Integer> secondaries = List.of(0, 1, 255, 256, 257, Integer.MIN_VALUE, -1);
        List<Integer> shuffled = new ArrayList<>(primaries);
        Collections.shuffle(shuffled, new Random(3));
        for (int primary : shuffled) {
            List<TableModification> batch = new ArrayList<>();
            secondaries.forEach(secondary -> batch.add(0, new Put(key(primary, secondary), number(primary ^ secondary))));
            table.update(batch).get();
        }
        KeyValueTableIterator.Builder pages = table.iterator().maxIterationSize(5);
        expect(pages.all(), primaries, secondaries);
        expect(pages.forRange(number(18), number(-19)), List.of(18, 19, -20, -19), secondaries);
        expect(pages.forPrefix(ByteBuffer.wrap(new byte[] {-1})), primaries.subList(20, 40), secondaries);
        expect(pages.forPrimaryKey(number(7), number(1), number(256)), List.of(7), List.of(1, 255, 256));
        expect(pages.forPrimaryKey(number(7), ByteBuffer.wrap(new byte[] {0, 0, 1})), List.of(7), List.of(256, 257));
        table.update(new Remove(key(7, 255))).get();
        table.update(new Put(key(7, 2), number(7 ^ 2))).get();
        expect(pages.forPrimaryKey(number(7)), List.of(7), List.of(0, 1, 2, 256, 257, Integer.MIN_VALUE, -1));
    }

    private static void expect(KeyValueTableIterator iterator, List<Integer> primaries, List<Integer> secondaries) {
        List<String> expected = new ArrayList<>();
        primaries.forEach(primary -> secondaries.forEach(secondary -> expected.add(primary + ":" + secondary)));
        Expect.equal(drain(iterator.keys()).stream().map(KeyValueTableCases::show).collect(Collectors.toList()), expected, "the keys");
        List<TableEntry> entries = drain(iterator.entries());
        Expect.equal(entries.stream().map(entry -> show(entry.getKey())).collect(Collectors.toList()), expected, "the entries");
        for (TableEntry entry : entries) {
            TableKey key = entry.getKey();
            Expect.equal(entry.getValue(), number(key.getPrimaryKey().getInt(0) ^ key.getSecondaryKey().getInt(0)), "a value");
        }
    }

    private static String show(TableKey key) {
        return key.getPrimaryKey().getInt(0) + ":" + key.getSecondaryKey().getInt(0);
    }

    private static List<TableModification> batch(int primary, int count, int valueBytes) {
        return IntStream.range(0, count).mapToObj(i -> new Put(key(primary, i), ByteBuffer.wrap(Numbered.bytes(i, valueBytes))))
                .collect(Collectors.toList());
    }

    private static void sizes(Fixture fixture) throws Exception {
        KeyValueTable table = create(fixture, 1);
        int largest = KeyValueTable.MAXIMUM_VALUE_LENGTH;
        Expect.equal(table.update(batch(1, 16, largest)).get().size(), 16, "the versions of the largest batch");
        Expect.equal(table.update(batch(2, 256, 100)).get().size(), 256, "the versions of the longest batch");
        List<TableEntry> read = table.getAll(IntStream.range(0, 16).mapToObj(i -> key(1, i)).collect(Collectors.toList())).get();
        Expect.that(read.get(15).getValue().equals(ByteBuffer.wrap(Numbered.bytes(15, largest))), "the value is intact");
        Expect.fails(IllegalArgumentException.class, "a larger value", () -> table.update(batch(3, 1, largest + 1)).get());
        Expect.fails(IllegalArgumentException.class, "a larger batch", () -> table.update(batch(3, 17, largest)).get());
        Expect.fails(IllegalArgumentException.class, "a longer batch", () -> table.update(batch(3, 257, 100)).get());
        Expect.fails(IllegalArgumentException.class, "a short key", () ->
                table.update(new Put(new TableKey(ByteBuffer.allocate(3), number(1)), text("x"))).get());
        // A reply holds only a few of the large entries, and a short page must not end the iteration.
        Expect.equal(drain(table.iterator().maxIterationSize(1000).all().entries()).size(), 16 + 256, "the number of entries");
    }

    private static void deleted(Fixture fixture) throws Exception {
        KeyValueTable old = create(fixture, 1);
        Version version = old.update(batch(1, 10, 100)).get().get(0);
        AsyncIterator<IteratorItem<TableKey>> pages = old.iterator().maxIterationSize(2).forPrimaryKey(number(1)).keys();
        Expect.equal(pages.getNext().get().getItems().size(), 2, "the size of the first page");
        manager(fixture).deleteKeyValueTable(fixture.scope, NAME);
        KeyValueTable table = create(fixture, 1);
        Expect.equal(table.get(key(1, 0)).get(), null, "an entry of the deleted table");
        table.update(batch(1, 10, 100)).get();
        Expect.fails(BadKeyVersionException.class, "a version of the deleted table", () ->
                table.update(new Put(key(1, 0), text("x"), version)).get());
        Expect.fails(RetriesExhaustedException.class, "the next page of the deleted table", () -> pages.getNext().get());
        Expect.fails(RetriesExhaustedException.class, "a put into the deleted table", () -> old.update(new Put(key(1, 0), text("x"))).get());
    }

    @SuppressWarnings("deprecation")
    private static void scopes(Fixture fixture) throws DeleteScopeFailedException {
        create(fixture, 2).update(new Put(key(1, 1), text("1"))).join();
        Expect.fails(IllegalStateException.class, "deleting a scope with a table", () -> fixture.streams.deleteScope(fixture.scope));
        Expect.that(fixture.streams.deleteScopeRecursive(fixture.scope), "the server deletes the scope recursively");
        fixture.streams.createScope(fixture.scope);
        Expect.equal(create(fixture, 2).get(key(1, 1)).join(), null, "an entry from the deleted scope");
        Expect.that(fixture.streams.deleteScope(fixture.scope, true), "the client deletes the scope recursively");
    }

    private static void refused(Fixture fixture) throws Exception {
        KeyValueTableManager tables = manager(fixture);
        var tooLong = KeyValueTableConfiguration.builder().partitionCount(1).primaryKeyLength(256).secondaryKeyLength(1).build();
        Expect.refused(Status.Code.INVALID_ARGUMENT, "keys of 257 bytes", () -> tables.createKeyValueTable(fixture.scope, NAME, tooLong));
        TableCases.withClientTable(fixture, NAME, () -> {
            Expect.refused(Status.Code.ALREADY_EXISTS, "the name", () -> tables.createKeyValueTable(fixture.scope, NAME, partitions(1)));
            Expect.that(!tables.deleteKeyValueTable(fixture.scope, NAME), "there is no key-value table to delete");
        });
    }
}
