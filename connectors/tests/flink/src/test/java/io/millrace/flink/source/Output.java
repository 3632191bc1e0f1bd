package io.millrace.flink.source;

import io.millrace.kit.Await;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/** Collects a job's records in operator state, so that they roll back with a failure like any exactly-once result. */
final class Output extends RichMapFunction<String, String> implements CheckpointedFunction {
  private static final long serialVersionUID = 1;
  private static final AtomicInteger IDS = new AtomicInteger();
  private static final AtomicLong ARRIVALS = new AtomicLong();
  /** By output and subtask. */
  private static final Map<Integer, Map<Integer, List<Tuple2<Long, String>>>> RECORDS = new ConcurrentHashMap<>();

  private final int id = IDS.incrementAndGet();
  private transient List<Tuple2<Long, String>> records;
  private transient ListState<Tuple2<Long, String>> state;

  static Output of(DataStream<String> stream) {
    Output output = new Output();
    RECORDS.put(output.id, new ConcurrentHashMap<>());
    stream.map(output).name("output").uid(UUID.randomUUID().toString()).sinkTo(new DiscardingSink<>());
    return output;
  }

  /** In the order of their arrival. */
  List<String> records() {
    List<Tuple2<Long, String>> all = new ArrayList<>();
    RECORDS.get(id).values().forEach(all::addAll);
    return all.stream().sorted(Comparator.comparing(record -> record.f0)).map(record -> record.f1).toList();
  }

  List<String> await(int count) {
    Await.until("the job has emitted " + count + " records", () -> records().size() >= count);
    return records();
  }

  @Override
  public String map(String record) {
    records.add(Tuple2.of(ARRIVALS.incrementAndGet(), record));
    return record;
  }

  @Override
  public void snapshotState(FunctionSnapshotContext context) throws Exception {
    state.update(records);
  }

  @Override
  public void initializeState(FunctionInitializationContext context) throws Exception {
    state = context.getOperatorStateStore()
        .getListState(new ListStateDescriptor<>("records", Types.TUPLE(Types.LONG, Types.STRING)));
    records = Collections.synchronizedList(new ArrayList<>());
    state.get().forEach(records::add);
    RECORDS.get(id).put(getRuntimeContext().getTaskInfo().getIndexOfThisSubtask(), records);
  }
}
