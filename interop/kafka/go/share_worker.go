package main

import (
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A worker as queues/workers.ts describes it. It never returns.
func shareWorker() {
	var refused atomic.Bool
	client := open(kgo.ShareGroup("work"), kgo.ConsumeTopics("jobs"), kgo.ShareMaxRecords(10), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if !results.Ok() {
				refused.Store(true)
			}
		}))
	report := func(what string, records ...*kgo.Record) {
		for _, one := range records {
			fmt.Println(what, string(one.Value), one.DeliveryCount(), time.Now().UnixMilli())
		}
	}
	for {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { fmt.Fprintln(os.Stderr, err) })
		report("received", fetches.Records()...)
		time.Sleep(20 * time.Millisecond)
		refused.Store(false)
		var accepted []*kgo.Record
		for _, one := range fetches.Records() {
			if must(strconv.Atoi(string(one.Value)))%7 == 0 && one.DeliveryCount() == 1 {
				one.Ack(kgo.AckRelease)
				continue
			}
			report("acked", one)
			accepted = append(accepted, one)
			one.Ack(kgo.AckAccept)
		}
		if client.FlushAcks(ctx) == nil && !refused.Load() {
			report("confirmed", accepted...)
		}
	}
}
