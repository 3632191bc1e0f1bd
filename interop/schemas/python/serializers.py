"""`serializers.py CASE REGISTRY BROKERS`: Confluent's serializers and its client of the registry. run.ts prepares the server."""
import base64
import importlib
import json
import os
import pkgutil
import sys
from datetime import date, datetime, timezone
from decimal import Decimal
from urllib.request import Request, urlopen

import google.type
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry import (
    ConfigCompatibilityLevel,
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    ServerConfig,
    header_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

CASE, URL, BROKERS = sys.argv[1:]
PASSWORD, TOKEN = os.environ['PASSWORD'], os.environ['TOKEN']
IN_HEADER = {'schema.id.serializer': header_schema_id_serializer}


def registry_as(user):
    return SchemaRegistryClient({'url': URL, 'basic.auth.user.info': f'{user}:{PASSWORD}'})


def kafka_as(user):
    login = {'sasl.mechanism': 'PLAIN', 'sasl.username': f'shop:{user}', 'sasl.password': PASSWORD}
    return {'bootstrap.servers': BROKERS, 'security.protocol': 'SASL_PLAINTEXT', **login}


def same(actual, expected):
    assert actual == expected, f'{actual!r} instead of {expected!r}'


def refused(code, action):
    try:
        action()
    except SchemaRegistryError as error:
        return same((error.error_code, error.http_status_code), (code, int(str(code)[:3])))
    raise AssertionError(f'accepted, instead of error {code}')


def record(name, *fields):
    return json.dumps({'type': 'record', 'name': name, 'namespace': 'shop', 'fields': fields})


# In each format, an order refers to the schema of money. Version 2 adds a note, and version 3 breaks the id.
class Avro:
    money = Schema(record('Money', {'name': 'cents', 'type': 'int'}), 'AVRO')

    def schema(self, version):
        fields = [{'name': 'id', 'type': 'boolean' if version == 3 else 'string'}, {'name': 'total', 'type': 'shop.Money'}]
        note = [{'name': 'note', 'type': ['null', 'string'], 'default': None}] if version > 1 else []
        return Schema(record('Order', *fields, *note), 'AVRO', [SchemaReference('shop.Money', 'money', 1)])

    def register_money(self, admin):
        admin.register_schema('money', self.money)

    def serializer(self, registry, version, conf):
        return AvroSerializer(registry, self.schema(version), conf=conf)

    def deserializer(self, registry):
        return AvroDeserializer(registry)


class Json:
    def schema(self, version):
        properties = {'id': {'type': 'boolean' if version == 3 else 'string'}, 'total': {'$ref': 'money.json'}}
        note = {'note': {'type': 'string'}} if version > 1 else {}
        order = {'title': 'Order', 'type': 'object', 'properties': properties | note, 'additionalProperties': False}
        return Schema(json.dumps(order), 'JSON', [SchemaReference('money.json', 'money.json', 1)])

    def register_money(self, admin):
        money = {'type': 'object', 'properties': {'cents': {'type': 'integer'}}, 'required': ['cents']}
        admin.register_schema('money.json', Schema(json.dumps(money), 'JSON'))

    def serializer(self, registry, version, conf):
        return JSONSerializer(self.schema(version), registry, conf=conf)

    def deserializer(self, registry):
        return JSONDeserializer(None, schema_registry_client=registry)


class Protobuf:
    def message(self, version):
        """What protoc would generate. The order is the second message of its file, so its events have message indexes."""
        def field(name, number, kind, **more):
            return {'name': name, 'number': number, 'type': f'TYPE_{kind}', 'label': 'LABEL_OPTIONAL', **more}

        fields = [field('id', 1, 'BOOL' if version == 3 else 'STRING'), field('total', 2, 'MESSAGE', typeName='.shop.Money')]
        note = [field('note', 3, 'STRING')] if version > 1 else []
        money = {'name': 'common/money.proto', 'messageType': [{'name': 'Money', 'field': [field('cents', 1, 'INT32')]}]}
        messages = [{'name': 'Empty'}, {'name': 'Order', 'field': fields + note}]
        order = {'name': 'order.proto', 'dependency': [money['name']], 'messageType': messages}
        pool = descriptor_pool.DescriptorPool()
        for file in [money, order]:
            pool.Add(json_format.ParseDict(file | {'package': 'shop', 'syntax': 'proto3'}, descriptor_pb2.FileDescriptorProto()))
        return message_factory.GetMessageClass(pool.FindMessageTypeByName('shop.Order'))

    def register_money(self, admin):
        """As text, so the serializer finds it only if its descriptor is the same schema."""
        text = 'syntax = "proto3"; package shop; message Money { int32 cents = 1; }'
        admin.register_schema('common/money.proto', Schema(text, 'PROTOBUF'))

    def serializer(self, registry, version, conf):
        message = self.message(version)
        serialize = ProtobufSerializer(message, registry, conf=conf)
        return lambda value, context: serialize(message(**value), context)

    def deserializer(self, registry):
        deserialize = ProtobufDeserializer(self.message(2), schema_registry_client=registry)
        return lambda value, context: json_format.MessageToDict(deserialize(value, context))


def evolve(name, format):
    """`till` may only write the topics, and `reports` may only read them. `reports` uses a token for the registry."""
    format.register_money(registry_as('alice'))
    writing = registry_as('till')
    bearer = {'credentials.source': 'STATIC_TOKEN', 'token': TOKEN, 'logical.cluster': 'any', 'identity.pool.id': 'any'}
    reading = SchemaRegistryClient({'url': URL, **{f'bearer.auth.{key}': value for key, value in bearer.items()}})
    producer = Producer(kafka_as('till'))
    consumer = Consumer({**kafka_as('reports'), 'group.id': 'reports', 'enable.auto.commit': False})
    orders = [{'id': 'order-1', 'total': {'cents': 1}}, {'id': 'order-2', 'total': {'cents': 2}, 'note': 'gift'}]

    def send(topic, value, headers):
        errors = []
        producer.produce(topic, value, partition=0, headers=headers, on_delivery=lambda error, _: errors.append(error and error.code()))
        same(producer.flush(60), 0)
        return errors[0]

    for topic, conf in [(f'{name}.prefix', {}), (f'{name}.header', IN_HEADER), (f'{name}.topic', IN_HEADER)]:
        for version, order in enumerate(orders, 1):
            context = SerializationContext(topic, MessageField.VALUE, [])
            value = format.serializer(writing, version, dict(conf))(order, context)
            same(len(context.headers), len(conf))
            same(send(topic, value, context.headers), None)
        same(send(topic, value[:-1], context.headers), KafkaError.INVALID_RECORD)
        same(send(topic, b'\0\0\0\x7f\0' + value, []), KafkaError.INVALID_RECORD)
        refused(409, lambda: format.serializer(writing, 3, dict(conf))({'id': True, 'total': {'cents': 3}}, context))
        same(reading.get_versions(f'{topic}-value'), [1, 2])

        consumer.assign([TopicPartition(topic, 0, 0)])
        deserialize = format.deserializer(reading)
        read = [consumer.poll(60) for _ in orders]
        same([deserialize(one.value(), SerializationContext(topic, MessageField.VALUE, one.headers())) for one in read], orders)
        same(consumer.get_watermark_offsets(TopicPartition(topic, 0)), (0, len(orders)))
    consumer.close()


def api():
    client = registry_as('alice')
    fresh = lambda: registry_as('alice')  # A client answers from its cache where it can.
    avro = Avro()
    v1, v2, v3 = (avro.schema(version) for version in [1, 2, 3])
    refused(401, SchemaRegistryClient({'url': URL}).get_subjects)
    refused(403, lambda: registry_as('reports').register_schema('api/orders', v1))
    refused(42201, lambda: client.register_schema('api/orders', Schema('{"type": "nothing"}', 'AVRO')))
    same(sorted(client.get_schema_types()), ['AVRO', 'JSON', 'PROTOBUF'])
    same(client.get_contexts(), ['.'])

    avro.register_money(client)
    first = client.register_schema_full_response('api/orders', v1, normalize_schemas=True)
    second = client.register_schema('api/orders', v2)
    same(client.register_schema('api/copy', v2), second)
    same(client.get_subjects(subject_prefix='api/'), ['api/copy', 'api/orders'])
    same(client.get_subjects_by_schema_id(second), [one.subject for one in client.get_schema_versions(second)])
    same(fresh().lookup_schema('api/orders', v1).guid, first.guid)
    same(fresh().get_schema_by_guid(first.guid), fresh().get_schema(first.schema_id))
    same(fresh().get_schema(second).references, v2.references)
    same(json.loads(fresh().get_version('api/orders', 1).schema.schema_str), json.loads(v1.schema_str))
    same(fresh().get_latest_version('api/orders').schema_id, second)
    same(sorted(client.get_referenced_by('money', 1)), [first.schema_id, second])
    refused(40401, lambda: client.get_latest_version('api/none'))
    refused(40402, lambda: client.get_version('api/orders', 9))
    refused(40403, lambda: client.get_schema(9999))

    same([client.test_compatibility('api/orders', one, verbose=True) for one in [v1, v3]], [True, False])
    same(client.get_compatibility(), 'BACKWARD')
    refused(40408, lambda: client.get_compatibility('api/orders'))
    for level in ConfigCompatibilityLevel:
        client.set_config('api/orders', ServerConfig(compatibility=level))
        same(client.get_config('api/orders').compatibility_level, level)
        same(client.test_compatibility_all_versions('api/orders', v3), level.value == 'NONE')
    client.set_compatibility('api/orders', 'full')
    same(client.delete_config('api/orders').compatibility_level, ConfigCompatibilityLevel.FULL)

    same(client.get_global_mode(), 'READWRITE')
    same(client.update_mode('api/orders', 'READONLY'), client.get_mode('api/orders'))
    refused(42205, lambda: client.delete_subject('api/orders'))
    refused(42205, lambda: client.update_mode('api/orders', 'IMPORT'))
    same(client.update_mode('api/orders', 'IMPORT', force=True), client.delete_mode('api/orders'))

    refused(42206, lambda: client.delete_version('money', 1))
    same(client.delete_version('api/orders', 1), 1)
    same([client.get_versions('api/orders', deleted=deleted) for deleted in [False, True]], [[2], [1, 2]])
    same(fresh().get_version('api/orders', 1, deleted=True).schema_id, first.schema_id)
    refused(40405, lambda: client.delete_subject('api/orders', permanent=True))
    same(client.delete_subject('api/orders'), [2])
    same(client.get_subjects(deleted_only=True), ['api/orders'])
    same(client.delete_subject('api/orders', permanent=True), [1, 2])
    same(client.get_subjects(subject_prefix='api/', deleted=True), ['api/copy'])


def call(url, body=None):
    login = base64.b64encode(f'alice:{PASSWORD}'.encode()).decode()
    return json.load(urlopen(Request(url, body, {'Authorization': f'Basic {login}', 'Content-Type': 'application/json'})))


def moved():
    """A serializer finds an imported schema by another spelling, and names it by its old GUID. HTTP shows the values."""
    guid = '0b8f6c1e-5d0a-4f43-9c57-2a6e1d7b3f90'
    row = {'type': 'record', 'name': 'shop-db.Row', 'fields': [
        {'name': 'price', 'type': {'type': 'bytes', 'logicalType': 'decimal', 'precision': 9, 'scale': 2}},
        {'name': 'day', 'type': {'type': 'int', 'logicalType': 'date'}},
        {'name': 'at', 'type': {'type': 'long', 'logicalType': 'timestamp-micros'}},
    ]}
    registry_as('alice').update_mode('moved.topic-value', 'IMPORT')
    version = {'id': 5000, 'version': 3, 'guid': guid, 'schema': json.dumps(row | {'name': 'Row', 'namespace': 'shop-db'})}
    call(f'{URL}/subjects/moved.topic-value/versions', json.dumps(version).encode())

    headers = []
    serialize = AvroSerializer(registry_as('till'), json.dumps(row), conf=IN_HEADER | {'auto.register.schemas': False})
    values = {'price': Decimal('-19.99'), 'day': date(2024, 2, 29), 'at': datetime(2024, 2, 29, 1, 2, 3, 4, timezone.utc)}
    value = serialize(values, SerializationContext('moved.topic', MessageField.VALUE, headers))
    same(headers[0][1].hex(), '01' + guid.replace('-', ''))
    serialize = AvroSerializer(registry_as('till'), '"long"', conf=dict(IN_HEADER))
    key = serialize(7, SerializationContext('moved.topic', MessageField.KEY, headers))
    producer = Producer(kafka_as('till'))
    producer.produce('moved.topic', value, key, headers=headers)
    same(producer.flush(60), 0)
    event = call(URL.replace('/registry/', '/api/streams/') + '/moved.topic/events?decode=true')
    same(event['decoded'], {'schemaId': 5000, 'value': {'price': '-19.99', 'day': '2024-02-29', 'at': '2024-02-29T01:02:03.000004Z'}})
    same(event['decodedKey']['value'], 7)


def google_types():
    """Every type in Google's own package can be used without a reference."""
    names = [one.name for one in pkgutil.iter_modules(google.type.__path__) if one.name.endswith('_pb2')]
    assert len(names) >= 17, names
    files = [importlib.import_module(f'google.type.{name}').DESCRIPTOR for name in names]
    types = [name for file in files for name in [*file.message_types_by_name, *file.enum_types_by_name]]
    imports = ''.join(f'import "{file.name}";' for file in files)
    fields = ''.join(f'google.type.{name} f{number} = {number};' for number, name in enumerate(types, 1))
    registry_as('alice').register_schema('google', Schema(f'syntax = "proto3"; {imports} message All {{ {fields} }}', 'PROTOBUF'))


if CASE == 'api':
    api()
elif CASE == 'moved':
    moved()
elif CASE == 'google':
    google_types()
else:
    evolve(CASE, {'avro': Avro, 'json': Json, 'protobuf': Protobuf}[CASE]())
