"""peer.py confluent|kafka-python BROKERS SETTINGS: a Python client, driven by the commands in clients.ts."""
import json
import os
import sys
import threading

CLIENT, BROKERS, SETTINGS = sys.argv[1], sys.argv[2], json.loads(sys.argv[3])
if CLIENT == "confluent":
    import confluent_kafka as ck
    import confluent_kafka.admin
else:
    import kafka
    import kafka.admin

printing = threading.Lock()


def say(line):
    with printing:
        print(line, flush=True)


def encode(text):
    return None if text is None else text.encode()


def decode(data):
    return None if data is None else data.decode()


def isolation(uncommitted):
    return "read_uncommitted" if uncommitted else "read_committed"


class Peer:
    """What both clients do alike."""

    def __init__(self):
        self.producers, self.consumers = {}, {}

    def begin(self, name):
        self.producers[name].begin_transaction()

    def commit(self, name):
        self.producers[name].commit_transaction()

    def abort(self, name):
        self.producers[name].abort_transaction()

    def consumer(self, name, **given):
        def report(**fields):
            say("event " + json.dumps({"name": name, **fields}))

        def consume():
            try:
                consumer = self.subscribe(**given)
                while not closing.is_set():
                    for partition, offset, timestamp, key, value, headers in self.poll(consumer):
                        headers = {header: decode(data) for header, data in headers or []}
                        report(record=dict(partition=partition, offset=offset, timestamp=timestamp,
                                           key=decode(key), value=decode(value), headers=headers))
                consumer.close()
            except Exception as error:
                report(error=repr(error))

        closing, thread = threading.Event(), threading.Thread(target=consume)
        self.consumers[name] = closing, thread
        thread.start()

    def close(self, name):
        closing, thread = self.consumers.pop(name)
        closing.set()
        thread.join()


class Confluent(Peer):
    def __init__(self):
        super().__init__()
        self.config = {"bootstrap.servers": BROKERS, **SETTINGS}
        self.admin = ck.admin.AdminClient(self.config)
        self.reports = []

    def producer(self, name, codec="none", transactionalId=None):
        config = {**self.config, "enable.idempotence": True, "compression.type": codec}
        self.producers[name] = ck.Producer({**config, "transactional.id": transactionalId} if transactionalId else config)
        if transactionalId:
            self.producers[name].init_transactions()

    def send(self, name, topic, records):
        for record in records:
            self.producers[name].produce(topic, **record, on_delivery=lambda error, one: self.reports.append((error, one.offset())))

    def flush(self, name):
        self.producers[name].flush()
        reports, self.reports = self.reports, []
        for error, _ in reports:
            if error:
                raise ck.KafkaException(error)
        return [offset for _, offset in reports]

    def offset(self, name, topic, group, offset):
        consumer = ck.Consumer({**self.config, "group.id": group})
        self.producers[name].send_offsets_to_transaction([ck.TopicPartition(topic, 0, offset)], consumer.consumer_group_metadata())
        consumer.close()

    def subscribe(self, topic, group, offset=None, protocol="classic", uncommitted=False):
        consumer = ck.Consumer({
            **self.config, "group.id": group, "group.protocol": protocol, "isolation.level": isolation(uncommitted),
            "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500, "check.crcs": True,
            **({"heartbeat.interval.ms": 500} if protocol == "classic" else {})})
        if offset is None:
            consumer.subscribe([topic])
        else:
            consumer.assign([ck.TopicPartition(topic, 0, offset)])
        return consumer

    def poll(self, consumer):
        for one in consumer.consume(500, 0.1):
            if one.error():
                raise ck.KafkaException(one.error())
            yield one.partition(), one.offset(), one.timestamp()[1], one.key(), one.value(), one.headers()

    def time(self, topic, timestamp):
        [found] = self.admin.list_offsets({ck.TopicPartition(topic, 0): ck.admin.OffsetSpec.for_timestamp(timestamp)}).values()
        return found.result().offset

    def create(self, topic, partitions, retention):
        self.admin.create_topics([ck.admin.NewTopic(topic, partitions, config={"retention.ms": retention})])[topic].result()

    def grow(self, topic, partitions):
        self.admin.create_partitions([ck.admin.NewPartitions(topic, partitions)])[topic].result()

    def describe(self, topic):
        [configs] = self.admin.describe_configs([ck.admin.ConfigResource("topic", topic)]).values()
        partitions = self.admin.describe_topics(ck.TopicCollection([topic]))[topic].result().partitions
        return {"partitions": len(partitions), "retention": configs.result()["retention.ms"].value}

    def delete(self, topic):
        self.admin.delete_topics([topic])[topic].result()

    def topics(self):
        return list(self.admin.list_topics(timeout=20).topics)

    def groups(self):
        return [group.group_id for group in self.admin.list_consumer_groups().result().valid]

    def allow(self, user, password, topic):
        a = ck.admin
        info = a.ScramCredentialInfo(a.ScramMechanism.SCRAM_SHA_256, 8192)
        self.admin.alter_user_scram_credentials([a.UserScramCredentialUpsertion(user, info, password.encode())])[user].result()
        acl = a.AclBinding("TOPIC", topic, "LITERAL", f"User:{user}", "*", "ALL", "ALLOW")
        self.admin.create_acls([acl])[acl].result()
        infos = self.admin.describe_user_scram_credentials().result()[user].scram_credential_infos
        acls = self.admin.describe_acls(self.acls_of(user)).result()
        return {"iterations": [one.iterations for one in infos], "topics": [one.name for one in acls]}

    def forget(self, user):
        deletion = ck.admin.UserScramCredentialDeletion(user, ck.admin.ScramMechanism.SCRAM_SHA_256)
        self.admin.alter_user_scram_credentials([deletion])[user].result()
        [deleted] = self.admin.delete_acls([self.acls_of(user)]).values()
        return [one.name for one in deleted.result()]

    def acls_of(self, user):
        return ck.admin.AclBindingFilter("ANY", None, "ANY", f"User:{user}", None, "ANY", "ANY")


class KafkaPython(Peer):
    def __init__(self):
        super().__init__()
        self.config = {"bootstrap_servers": BROKERS.split(","), **SETTINGS}
        self.sent = []

    def admin(self, call, *args):
        admin = kafka.KafkaAdminClient(**self.config)
        try:
            return getattr(admin, call)(*args)
        finally:
            admin.close()

    def producer(self, name, codec="none", transactionalId=None):
        self.producers[name] = kafka.KafkaProducer(**self.config, enable_idempotence=True, transactional_id=transactionalId,
                                                   compression_type=None if codec == "none" else codec, linger_ms=5)
        if transactionalId:
            self.producers[name].init_transactions()

    def send(self, name, topic, records):
        for one in records:
            headers = [(header, encode(text)) for header, text in one["headers"].items()]
            self.sent.append(self.producers[name].send(topic, encode(one["value"]), encode(one["key"]), headers,
                                                       None if one["partition"] < 0 else one["partition"], one["timestamp"]))

    def flush(self, name):
        sent, self.sent = self.sent, []
        return [future.get().offset for future in sent]

    def offset(self, name, topic, group, offset):
        self.producers[name].send_offsets_to_transaction({kafka.TopicPartition(topic, 0): kafka.OffsetAndMetadata(offset, "", -1)}, group)

    def subscribe(self, topic, group, offset=None, uncommitted=False):
        consumer = kafka.KafkaConsumer(**self.config, group_id=group, isolation_level=isolation(uncommitted),
                                       auto_offset_reset="earliest", auto_commit_interval_ms=500, heartbeat_interval_ms=500)
        if offset is None:
            consumer.subscribe([topic])
        else:
            consumer.assign([kafka.TopicPartition(topic, 0)])
            consumer.seek(kafka.TopicPartition(topic, 0), offset)
        return consumer

    def poll(self, consumer):
        for records in consumer.poll(1000).values():
            for one in records:
                yield one.partition, one.offset, one.timestamp, one.key, one.value, one.headers

    def time(self, topic, timestamp):
        consumer = kafka.KafkaConsumer(**self.config)
        [found] = consumer.offsets_for_times({kafka.TopicPartition(topic, 0): timestamp}).values()
        consumer.close()
        return found.offset

    def create(self, topic, partitions, retention):
        self.admin("create_topics", {topic: {"num_partitions": partitions, "configs": {"retention.ms": retention}}})

    def grow(self, topic, partitions):
        self.admin("create_partitions", {topic: partitions})

    def describe(self, topic):
        configs = self.admin("describe_configs", [kafka.admin.ConfigResource("topic", topic)])["topic"][topic]
        [described] = self.admin("describe_topics", [topic])
        return {"partitions": len(described["partitions"]), "retention": configs["retention.ms"]["value"]}

    def delete(self, topic):
        self.admin("delete_topics", [topic])

    def topics(self):
        return self.admin("list_topics")

    def groups(self):
        return [group["group_id"] for group in self.admin("list_groups")]


peer = Confluent() if CLIENT == "confluent" else KafkaPython()
for line in sys.stdin:
    command, given = line.split(" ", 1)
    try:
        say(json.dumps(getattr(peer, command)(**json.loads(given))) + "\nok")
    except Exception as error:
        say("failed " + repr(error).replace("\n", " "))
os._exit(0)
