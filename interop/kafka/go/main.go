// franz-go, driven by the commands in clients.ts.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

type record struct {
	Partition int32             `json:"partition"`
	Offset    int64             `json:"offset"`
	Timestamp int64             `json:"timestamp"`
	Key       *string           `json:"key"`
	Value     *string           `json:"value"`
	Headers   map[string]string `json:"headers"`
}

type arguments struct {
	Name, Topic, Codec, TransactionalId, Group, Protocol, Retention string
	Offset                                                          *int64
	Timestamp                                                       int64
	Partitions                                                      int
	Uncommitted                                                     bool
	Records                                                         []record
}

var (
	ctx     = context.Background()
	admin   = kadm.NewClient(open())
	clients = map[string]*kgo.Client{}
	sent    = map[string]*kgo.FirstErrPromise{}
	made    = map[string][]*kgo.Record{}
	closers = map[string]func(){}
	codecs  = map[string]kgo.CompressionCodec{
		"gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(), "lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
)

func main() {
	if os.Args[2] == "share-worker" {
		shareWorker()
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<26)
	for lines.Scan() {
		command, text, _ := strings.Cut(lines.Text(), " ")
		var given arguments
		if err := json.Unmarshal([]byte(text), &given); err != nil {
			panic(err)
		}
		if answer, err := run(command, given); err != nil {
			fmt.Println("failed", strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Printf("%s\nok\n", must(json.Marshal(answer)))
		}
	}
}

func run(command string, given arguments) (any, error) {
	name, topic, client := given.Name, given.Topic, clients[given.Name]
	switch command {
	case "producer":
		options := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(codecs[given.Codec])}
		if strings.Contains(os.Args[2], `"defaults":true`) {
			options = nil
		}
		if given.TransactionalId != "" {
			options = append(options, kgo.TransactionalID(given.TransactionalId))
		}
		clients[name], sent[name] = open(options...), &kgo.FirstErrPromise{}
		_, _, err := clients[name].ProducerID(ctx)
		return nil, err
	case "send":
		for _, one := range given.Records {
			next := &kgo.Record{Topic: topic, Partition: one.Partition, Timestamp: time.UnixMilli(one.Timestamp), Key: bytesOf(one.Key), Value: bytesOf(one.Value)}
			for key, value := range one.Headers {
				next.Headers = append(next.Headers, kgo.RecordHeader{Key: key, Value: []byte(value)})
			}
			made[name] = append(made[name], next)
			client.Produce(ctx, next, sent[name].Promise())
		}
		return nil, nil
	case "flush":
		err, offsets := sent[name].Err(), []int64{}
		for _, one := range made[name] {
			offsets = append(offsets, one.Offset)
		}
		delete(made, name)
		return offsets, err
	case "begin":
		return nil, client.BeginTransaction()
	case "commit", "abort":
		return nil, client.EndTransaction(ctx, command == "commit")
	case "consumer":
		closers[name] = consume(given)
		return nil, nil
	case "close":
		closers[name]()
		return nil, nil
	case "time":
		found, err := admin.ListOffsetsAfterMilli(ctx, given.Timestamp, topic)
		return found[topic][0].Offset, errors.Join(err, found.Error())
	case "create":
		_, err := admin.CreateTopic(ctx, int32(given.Partitions), -1, map[string]*string{"retention.ms": &given.Retention}, topic)
		return nil, err
	case "grow":
		grown, err := admin.UpdatePartitions(ctx, given.Partitions, topic)
		return nil, errors.Join(err, grown.Error())
	case "describe":
		described := map[string]any{"partitions": len(must(kadm.NewClient(open()).ListTopics(ctx, topic))[topic].Partitions)}
		for _, config := range must(admin.DescribeTopicConfigs(ctx, topic))[0].Configs {
			if config.Key == "retention.ms" {
				described["retention"] = config.Value
			}
		}
		return described, nil
	case "delete":
		_, err := admin.DeleteTopic(ctx, topic)
		return nil, err
	case "topics":
		// A new client has no cached metadata.
		topics, err := kadm.NewClient(open()).ListTopics(ctx)
		return topics.Names(), err
	case "groups":
		groups, err := admin.ListGroups(ctx)
		return groups.Groups(), err
	}
	return nil, fmt.Errorf("no such command: %s", command)
}

func open(options ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(os.Args[1], ",")...))...))
}

// Returns a function that closes the consumer.
func consume(given arguments) func() {
	options := []kgo.Opt{kgo.FetchMaxWait(500 * time.Millisecond)}
	if !given.Uncommitted {
		options = append(options, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	if given.Offset != nil {
		options = append(options, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{given.Topic: {0: kgo.NewOffset().At(*given.Offset)}}))
	} else {
		options = append(options, kgo.ConsumeTopics(given.Topic), kgo.ConsumerGroup(given.Group),
			kgo.HeartbeatInterval(500*time.Millisecond), kgo.AutoCommitInterval(500*time.Millisecond))
	}
	if given.Protocol == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	client := open(options...)
	report := func(field string, value any) {
		fmt.Printf("event %s\n", must(json.Marshal(map[string]any{"name": given.Name, field: value})))
	}
	go func() {
		for fetches := client.PollFetches(ctx); !fetches.IsClientClosed(); fetches = client.PollFetches(ctx) {
			fetches.EachError(func(_ string, _ int32, err error) {
				// The client reports a lost connection to the coordinator, and joins again by itself.
				if _, rejoins := errors.AsType[*kgo.ErrGroupSession](err); !rejoins {
					report("error", err.Error())
				}
			})
			fetches.EachRecord(func(one *kgo.Record) {
				headers := map[string]string{}
				for _, header := range one.Headers {
					headers[header.Key] = string(header.Value)
				}
				report("record", record{one.Partition, one.Offset, one.Timestamp.UnixMilli(), textOf(one.Key), textOf(one.Value), headers})
			})
		}
	}()
	return client.Close
}

func bytesOf(text *string) []byte {
	if text == nil {
		return nil
	}
	return []byte(*text)
}

func textOf(bytes []byte) *string {
	if bytes == nil {
		return nil
	}
	return new(string(bytes))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
