"""share_worker.py BROKERS: librdkafka as a worker, as queues/workers.ts describes it."""
import sys
import time

from confluent_kafka import AcknowledgeType, ShareConsumer


def report(what, record):
    print(f"{what} {int(record.value())} {record.delivery_count()} {time.time_ns() // 1_000_000}", flush=True)


consumer = ShareConsumer(
    {"bootstrap.servers": sys.argv[1], "group.id": "work", "share.acknowledgement.mode": "explicit", "max.poll.records": 10}
)
consumer.subscribe(["jobs"])
while True:
    records = list(consumer.poll(1))
    for record in records:
        report("received", record)
    time.sleep(0.02)
    accepted = []
    for record in records:
        fails = int(record.value()) % 7 == 0 and record.delivery_count() == 1
        if not fails:
            report("acked", record)
            accepted.append(record)
        consumer.acknowledge(record, AcknowledgeType.RELEASE if fails else AcknowledgeType.ACCEPT)
    confirmed = {where.partition for where, error in consumer.commit_sync().items() if error is None}
    for record in accepted:
        if record.partition() in confirmed:
            report("confirmed", record)
