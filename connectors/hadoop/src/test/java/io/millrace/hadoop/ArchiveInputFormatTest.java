package io.millrace.hadoop;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import io.airlift.compress.zstd.ZstdCompressor;
import java.io.ByteArrayOutputStream;
import java.io.DataOutputStream;
import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.zip.CRC32;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.BytesWritable;
import org.apache.hadoop.io.WritableUtils;
import org.apache.hadoop.mapreduce.InputSplit;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.RecordReader;
import org.apache.hadoop.mapreduce.TaskAttemptID;
import org.apache.hadoop.mapreduce.task.TaskAttemptContextImpl;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;
import org.junit.function.ThrowingRunnable;
import org.junit.rules.TemporaryFolder;

/** Layouts that a server rarely produces, written by the rules of docs/formats/chunks.md. interop/hadoop reads real archives. */
public class ArchiveInputFormatTest {
  /** With its header. */
  private static final int EVENT = 10_000;
  private static final int EVENTS = 40;

  @Rule public final TemporaryFolder archive = new TemporaryFolder();
  private final ArchiveInputFormat format = new ArchiveInputFormat();
  private final byte[] segment = new byte[EVENTS * EVENT];
  private File directory;
  private Job job;
  private int term = 1;

  @Before
  public void createSegment() throws IOException {
    new Random(1).nextBytes(segment);
    // Only the blocks with these bytes are compressed.
    Arrays.fill(segment, 66_000, 200_000, (byte) 'x');
    for (int at = 0; at < segment.length; at += EVENT) ByteBuffer.wrap(segment).putLong(at, EVENT - 8);
    directory = archive.newFolder("streams", "shop", "%2Eorders", "0000000002-0000000003-0000000000004097");
    job = jobFor("shop/.orders");
  }

  @Test
  public void readsEachEventOnceHoweverChunksOverlap() throws Exception {
    for (int seed = 0; seed < 40; seed++) {
      for (File file : directory.listFiles()) Files.delete(file.toPath());
      Random random = new Random(seed);
      for (int from = 0, to; from < segment.length; from = to) {
        // An upload that the store never recorded.
        if (random.nextBoolean()) chunk(from, endAfter(from, random));
        if (random.nextBoolean()) term++;
        to = endAfter(from, random);
        chunk(from, to);
      }
      assertEquals("seed " + seed, events(0, EVENTS), read());
    }
  }

  @Test
  public void ignoresTheBytesThatATakeOverAbandoned() throws Exception {
    byte[] kept = segment.clone();
    Arrays.fill(segment, 25_000, segment.length, (byte) 7);
    chunk(0, 40_000);
    chunk(40_000, 90_000);
    System.arraycopy(kept, 0, segment, 0, kept.length);
    term++;
    chunk(25_000, 60_000);
    assertEquals(events(0, 6), read());
  }

  @Test
  public void makesOneSplitOfAChunkAndItsContinuations() throws Exception {
    chunk(0, 15_000);
    chunk(15_000, 25_000);
    chunk(25_000, 30_000);
    chunk(30_000, 40_000);
    chunk(30_000, 50_000);
    Files.write(new File(directory, "upload.tmp").toPath(), new byte[1]);
    List<InputSplit> splits = format.getSplits(job);
    assertEquals(2, splits.size());
    assertEquals(events(0, 3), read(splits.subList(0, 1)));
    assertEquals(events(3, 5), read(splits.subList(1, 2)));
  }

  @Test
  public void omitsAnEventWhoseEndIsNotArchived() throws Exception {
    chunk(0, 20_003);
    assertEquals(events(0, 2), read());
    chunk(20_003, 29_999);
    assertEquals(events(0, 2), read());
  }

  @Test
  public void skipsAContinuationThatNothingPrecedes() throws Exception {
    chunk(15_000, 30_000);
    assertEquals(events(0, 0), read());
    chunk(30_000, 50_000);
    assertEquals(events(3, 5), read());
  }

  @Test
  public void followsAChunkThatWasReplacedAfterTheListing() throws Exception {
    File small = chunk(0, 20_000);
    List<InputSplit> splits = format.getSplits(job);
    File longer = chunk(0, 90_000);
    Files.delete(small.toPath());
    assertEquals(events(0, 2), read(splits));
    Files.delete(longer.toPath());
    assertFails("was removed after the job listed it", () -> read(splits));
  }

  @Test
  public void failsAtAGapUnlessToldToSkipIt() throws Exception {
    chunk(0, 25_000);
    chunk(45_000, 50_000);
    chunk(50_000, 70_000);
    assertFails("No chunk holds offsets 25000 to 45000", this::read);
    job.getConfiguration().setBoolean(ArchiveInputFormat.SKIP_GAPS, true);
    assertEquals(Arrays.asList(0, 1, 5, 6), read());
  }

  @Test
  public void failsOnACorruptChunk() throws Exception {
    File file = chunk(0, 70_000);
    byte[] intact = Files.readAllBytes(file.toPath());
    for (int at : new int[] {0, 5, 10, 50, 63, 64, 67, 71, 75, 79, 96, 65_631, 65_632, intact.length - 1}) {
      byte[] flipped = intact.clone();
      flipped[at] ^= 1;
      Files.write(file.toPath(), flipped);
      assertFails(file.getName() + " is corrupt: " + (at < 64 ? "its header" : "block " + at / 65_632), this::read);
    }
    Files.write(file.toPath(), Arrays.copyOf(intact, intact.length - 1));
    assertFails("shorter than its name says", this::read);
    Files.delete(file.toPath());
    Files.write(chunk(10_000, 80_000).toPath(), intact);
    assertFails("a chunk of another name", this::read);
  }

  @Test
  public void failsOnBytesThatAreNotEvents() throws Exception {
    segment[EVENT] = 1;
    chunk(0, 30_000);
    assertFails("The bytes at offset 10000", this::read);
  }

  @Test
  public void readsOnlyTheChunksOfATimeRange() throws Exception {
    for (int from = 0; from < segment.length; from += 5 * EVENT) chunk(from, from + 5 * EVENT);
    ArchiveInputFormat.setTimeRange(job, Instant.ofEpochSecond(9), Instant.ofEpochSecond(20));
    assertEquals(events(5, 20), read());
    ArchiveInputFormat.setTimeRange(job, null, Instant.ofEpochSecond(21));
    assertEquals(events(0, 25), read());
    ArchiveInputFormat.setTimeRange(job, Instant.ofEpochSecond(EVENTS), null);
    assertEquals(events(0, 0), read());
    job.getConfiguration().set(ArchiveInputFormat.UNTIL, "1970-01-01T00:00:01Z");
    assertFails("must be before", this::read);
    job.getConfiguration().set(ArchiveInputFormat.UNTIL, "yesterday");
    assertFails("millrace.archive.until is 'yesterday'", this::read);
  }

  @Test
  public void explainsAWrongPath() throws Exception {
    chunk(0, EVENT);
    assertFails("streams/shop/visits has no chunks", () -> format.getSplits(jobFor("shop/visits")));
    assertThrows(IllegalArgumentException.class, () -> jobFor("orders"));
    assertFails("no stream to read", () -> format.getSplits(Job.getInstance()));
    ArchiveInputFormat.setInputPaths(job, new Path(archive.getRoot().toURI()));
    assertFails("is not the directory of a stream", this::read);
  }

  private Job jobFor(String stream) throws IOException {
    Job created = Job.getInstance();
    ArchiveInputFormat.addStream(created, new Path(archive.getRoot().toURI()), stream);
    return created;
  }

  private int endAfter(int from, Random random) {
    int to = Math.min(segment.length, from + 1 + random.nextInt(150_000));
    return random.nextBoolean() ? to : (to + EVENT - 1) / EVENT * EVENT;
  }

  /** Event n arrived n seconds after 1970. */
  private File chunk(int from, int to) throws IOException {
    boolean continues = from % EVENT != 0;
    ByteBuffer header = ByteBuffer.allocate(64).put("MRCK".getBytes(StandardCharsets.US_ASCII));
    header.putShort((short) 2).putShort((short) (continues ? 1 : 0)).putLong(77).putLong(4097);
    header.putLong(from).putLong(to).putLong(from / EVENT);
    for (int offset : new int[] {from, to - 1}) header.putShort((short) 0).putInt(offset / EVENT * 1000);
    header.putInt(crcOf(Arrays.copyOf(header.array(), 60)));
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    DataOutputStream out = new DataOutputStream(bytes);
    out.write(header.array());
    ByteArrayOutputStream blocks = new ByteArrayOutputStream();
    for (int at = from; at < to; at += 65_536) {
      int length = Math.min(65_536, to - at);
      byte[] frame = new byte[70_000];
      int frameLength = new ZstdCompressor().compress(segment, at, length, frame, 0, frame.length);
      byte[] stored = frameLength < length * 15 / 16 ? Arrays.copyOf(frame, frameLength) : Arrays.copyOfRange(segment, at, at + length);
      out.writeInt(64 + 16 * ((to - from + 65_535) / 65_536) + blocks.size());
      out.writeInt(stored.length);
      out.writeInt(length);
      out.writeInt(crcOf(ByteBuffer.allocate(28 + stored.length).put(header.array(), 8, 16).putLong(at).putInt(length).put(stored).array()));
      blocks.write(stored);
    }
    blocks.writeTo(out);
    File file = new File(directory, String.format("%016d-%016d-%010d%s", from, to, term, continues ? "-c" : ""));
    Files.write(file.toPath(), bytes.toByteArray());
    return file;
  }

  private static int crcOf(byte[] bytes) {
    CRC32 crc = new CRC32();
    crc.update(bytes);
    return (int) crc.getValue();
  }

  private List<Integer> read() throws Exception {
    return read(format.getSplits(job));
  }

  /** Checks the key and the bytes of each event, and returns the events' numbers. */
  private List<Integer> read(List<InputSplit> splits) throws Exception {
    List<Integer> numbers = new ArrayList<>();
    TaskAttemptContextImpl context = new TaskAttemptContextImpl(job.getConfiguration(), new TaskAttemptID());
    for (InputSplit planned : splits) {
      ArchiveSplit split = WritableUtils.clone((ArchiveSplit) planned, job.getConfiguration());
      try (RecordReader<EventPosition, BytesWritable> reader = format.createRecordReader(split, context)) {
        reader.initialize(split, context);
        while (reader.nextKeyValue()) {
          int offset = (int) reader.getCurrentKey().getOffset();
          assertEquals("2-3@" + offset, reader.getCurrentKey().toString());
          assertTrue(Arrays.equals(Arrays.copyOfRange(segment, offset + 8, offset + EVENT), reader.getCurrentValue().copyBytes()));
          numbers.add(offset / EVENT);
        }
      }
    }
    return numbers;
  }

  private static List<Integer> events(int from, int to) {
    List<Integer> numbers = new ArrayList<>();
    for (int number = from; number < to; number++) numbers.add(number);
    return numbers;
  }

  private static void assertFails(String expected, ThrowingRunnable action) {
    String message = assertThrows(IOException.class, action).getMessage();
    assertTrue(message, message.contains(expected));
  }
}
