package kvkafka

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// oneKey returns numbered records of 1,000 bytes that share a partition and a record key.
func oneKey(count int, partition int32) []*kgo.Record {
	records := numbered(count)
	for _, record := range records {
		record.Key, record.Value, record.Partition = []byte("alice"), make([]byte, 1000), partition
	}
	return records
}

// requireOffsets receives and acknowledges records, which must have consecutive offsets.
func (f *fixture) requireOffsets(source *Source, partition int32, first, end int) {
	for next, ctx := first, f.ctx(); next < end; {
		envelopes, err := source.Receive(ctx, 8)
		require.NoError(f.t, err)
		for _, envelope := range envelopes {
			record := recordOf(envelope)
			require.Equal(f.t, fmt.Sprint(partition, "/", next), fmt.Sprint(record.Partition, "/", record.Offset))
			next++
		}
		f.ack(envelopes...)
	}
}

func TestStuckKeyDoesNotStopOtherPartitions(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for name, limits := range map[string]client.SourceConfig{
		"records": {Concurrency: 21, MaxPending: 21, MaxPendingBytes: 1 << 20},
		"bytes":   {Concurrency: 64, MaxPending: 1000, MaxPendingBytes: 22_000},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 2)
			f.produce(oneKey(100, 0))
			source, log := f.openWith(f.config(), limits)
			stuck := f.receive(source, 11)
			f.produce(oneKey(100, 1))
			f.requireOffsets(source, 1, 0, 100)
			require.Regexp(t, `WARN.*partition paused.* topic=payments partition=0 records=11 .* oldest_offset=0 key=0`, log)

			f.ack(stuck...)
			f.requireOffsets(source, 0, 11, 100)
		})
	}
}

func TestPauseEndsWithTheAssignment(t *testing.T) {
	slow.Test(t)
	f := newFixture(t, 2)
	f.produce(oneKey(30, 0))
	source, _ := f.openWith(f.config(kgo.Balancers(kgo.RangeBalancer())), client.SourceConfig{MaxPending: 21})
	stuck := f.receive(source, 11)
	f.produce(oneKey(1, 1))
	f.requireOffsets(source, 1, 0, 1)
	source.config.Client.ForceRebalance()
	f.eventually(func() bool { return stuck[0].Ownership.Err() != nil })
	for _, envelope := range stuck {
		require.NoError(t, envelope.Settler.Release(f.ctx()))
	}
	f.requireOffsets(source, 0, 0, 30)
}

func TestOnePartitionCanOccupyAllHandlers(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(8))
	source, _ := f.openWith(f.config(), client.SourceConfig{Concurrency: 8, MaxPending: 8, MaxPendingBytes: 100})
	f.receive(source, 8)
}

func TestBusyPartitionIsNotPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMember()
		m.configure(nil, client.SourceConfig{MaxPending: 3}, nil)
		p := m.partition(partitionID{})
		var deliveries []*delivery
		for _, record := range oneKey(10, 0) {
			deliveries = append(deliveries, &delivery{partition: p, record: record, size: usage{records: 1}})
		}
		m.track(p, deliveries)
		wakes := 0
		envelopes, _ := m.handOut(10, func() { wakes++ })
		require.Len(t, envelopes, 2)
		for i, d := range deliveries[:7] {
			time.Sleep(stallTime / 4)
			m.finish(d, true)
			require.Equal(t, i+1, wakes)
			envelopes, delay := m.handOut(10, func() { wakes++ })
			require.Len(t, envelopes, 1)
			require.Positive(t, delay)
		}
	})
}
