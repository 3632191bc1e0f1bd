"""routine.py BROKERS CA USER PASSWORD: librdkafka with its defaults, for routine/run.ts. It handles errors as its manual says."""
import itertools
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer

KEYS = 12
LOGIN = dict(zip(["bootstrap.servers", "ssl.ca.location", "sasl.username", "sasl.password"], sys.argv[1:]))
LOGIN.update({"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-256"})
printing = threading.Lock()


def say(*words):
    with printing:
        print(*words, flush=True)


def now():
    return time.time_ns() // 1_000_000


def retried(call):
    while True:
        try:
            return call()
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def transact(name):
    """Each transaction writes to a topic and to an alias."""
    producer = Producer({**LOGIN, "transactional.id": name})
    retried(producer.init_transactions)
    for number in itertools.count(1):
        events = [f"{name}-{key} {number} {now()}" for key in range(KEYS)]
        while True:
            producer.begin_transaction()
            try:
                for topic, event in itertools.product(["clicks", "audit"], events):
                    producer.produce(topic, f'"{event}"', event.split()[0])
                retried(producer.commit_transaction)
                break
            except KafkaException as error:
                if not error.args[0].txn_requires_abort():
                    raise
                say("note", name, "aborts:", error)
                retried(producer.abort_transaction)
        for workload, event in itertools.product([name, "librdkafka-alias"], events):
            say("did", workload, now(), event)
        time.sleep(0.3)


def consume(name):
    consumer = Consumer({**LOGIN, "group.id": name, "auto.offset.reset": "earliest"})
    consumer.subscribe(["clicks"])
    while True:
        record = consumer.poll()
        if record.error():
            raise KafkaException(record.error())
        say("did", name, now(), *record.value().decode().strip('"').split()[:3])


def run(workload, name):
    try:
        workload(name)
    except Exception as error:
        say("failed", name, repr(error))


for workload in (transact, "librdkafka-transactions"), (consume, "librdkafka-consumer"):
    threading.Thread(target=run, args=workload).start()
