package kvkafka

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

// noBackgroundCommits suppresses periodic commits, so that only rebalances, Close and fixture.flush
// commit offsets.
var noBackgroundCommits = kgo.AutoCommitInterval(time.Hour)

func forEachProtocol(t *testing.T, test func(t *testing.T, protocol kgo.Opt)) {
	t.Parallel()
	for name, protocol := range map[string]kgo.Opt{
		"eager":       kgo.Balancers(kgo.RangeBalancer()),
		"cooperative": kgo.Balancers(kgo.CooperativeStickyBalancer()),
		"server-side": kgo.ServerSideBalancer(),
	} {
		t.Run(name, func(t *testing.T) { test(t, protocol) })
	}
}

func TestSourceCommitsOnlyUpToTheFirstUnsettledRecord(t *testing.T) {
	const rounds, size = 20, 8
	f := newFixture(t, 1)
	f.produce(numbered(rounds * size))
	source := f.open()
	random := rand.New(rand.NewPCG(1, 2))
	for round := range rounds {
		envelopes := f.receive(source, size)
		settled := make([]bool, size+1)
		for _, i := range random.Perm(size) {
			f.ack(envelopes[i])
			settled[i] = true
			require.Equal(t, round*size+slices.Index(settled, false), f.flush(source))
		}
	}
}

func TestCloseCommitsUpToAReleasedRecord(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		f := newFixture(t, 1)
		f.produce(numbered(3))
		source := f.open(protocol, noBackgroundCommits)
		envelopes := f.receive(source, 3)
		require.NoError(t, envelopes[1].Settler.Release(f.ctx()))
		f.ack(envelopes[0], envelopes[2])
		require.NoError(t, source.Close(f.ctx()))
		require.Empty(t, f.broker.GroupInfo(f.topic).Members)

		next := f.open(protocol)
		redelivered := f.receive(next, 2)
		require.Equal(t, "1", redelivered[0].Message.Key)
		f.ack(redelivered...)
		require.Equal(t, 3, f.flush(next))
	})
}

func TestSourceCommitsAcrossOffsetGapsFromCompaction(t *testing.T) {
	f := newFixture(t, 1)
	f.recreate(f.topic, map[string]string{"cleanup.policy": "compact"})
	records := numbered(5)
	records[1].Key, records[2].Key = records[3].Key, records[3].Key
	f.produce(records[:4])
	f.produce(records[4:])
	f.broker.Compact()
	source := f.open()
	envelopes := f.receive(source, 3)
	require.EqualValues(t, 3, recordOf(envelopes[1]).Offset)
	f.ack(envelopes[0], envelopes[2])
	require.Equal(t, 1, f.flush(source))
	f.ack(envelopes[1])
	require.Equal(t, 5, f.flush(source))
}

func TestSourceSkipsAbortedRecordsAndCommitsPastTransactionMarkers(t *testing.T) {
	f := newFixture(t, 1)
	producer := f.client(kgo.TransactionalID("producer"))
	for i, record := range numbered(4) {
		require.NoError(t, beginWith(f.ctx(), producer, record))
		require.NoError(t, producer.EndTransaction(f.ctx(), i%2 == 0))
	}
	source := f.open()
	envelopes := f.receive(source, 2)
	require.Equal(t, "2", envelopes[1].Message.Key)
	f.ack(envelopes[1])
	require.Zero(t, f.flush(source))
	f.ack(envelopes[0])
	for ctx := f.ctx(); f.flush(source) < 8; {
		more, err := source.Receive(ctx, 10)
		require.NoError(t, err)
		require.Empty(t, more)
	}
}

func TestBookkeepingStaysBoundedBehindAStuckRecord(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(5001))
	source := f.open()
	stuck := f.receive(source, 1)[0]
	for range 50 {
		f.ack(f.receive(source, 100)...)
		require.Equal(t, 1, stuck.Settler.(*delivery).partition.unsettled.Len())
	}
	require.Zero(t, f.flush(source))
	f.ack(stuck)
	require.Equal(t, 5001, f.flush(source))
}

func TestRebalanceHandsOverUnsettledRecords(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		f := newFixture(t, 2)
		records := numbered(6)
		for _, record := range records[3:] {
			record.Partition = 1
		}
		f.produce(records)
		first := f.open(protocol, noBackgroundCommits)
		held := map[int32]client.Envelope{}
		for _, envelope := range f.receive(first, 6) {
			if record := recordOf(envelope); record.Offset == 1 {
				held[record.Partition] = envelope
			} else {
				f.ack(envelope)
			}
		}

		// The first member does not poll, which simulates a worker whose handlers are all busy.
		moved := recordOf(f.receive(f.open(protocol), 1)[0])
		require.EqualValues(t, 1, moved.Offset)
		require.Error(t, held[moved.Partition].Ownership.Err())
		kept := 1 - moved.Partition
		if held[kept].Ownership.Err() != nil { // an eager rebalance revokes all partitions
			f.ack(f.receive(first, 2)...)
		}
		f.ack(held[0], held[1])
		f.eventually(func() bool {
			return first.member.commitRunning(t.Context()) == nil && f.committed(kept) == 3
		})
		require.EqualValues(t, 1, f.committed(moved.Partition))
	})
}

func TestLateAckAfterALostSessionIsIgnored(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		f := newFixture(t, 1)
		f.produce(numbered(2))
		source := f.open(protocol)
		lost := f.receive(source, 2)
		f.broker.Fault(
			kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat}, TopLevel: true, Err: kerr.IllegalGeneration},
			kfake.Fault{Keys: []kmsg.Key{kmsg.ConsumerGroupHeartbeat}, TopLevel: true, Err: kerr.FencedMemberEpoch})
		redelivered := f.receive(source, 2)
		require.Error(t, lost[0].Ownership.Err())
		require.NoError(t, redelivered[0].Ownership.Err())
		f.ack(lost...)
		require.Zero(t, f.flush(source))
		f.ack(redelivered...)
		require.Equal(t, 2, f.flush(source))
	})
}

func TestFailedJoinSkipsNoRecord(t *testing.T) {
	t.Parallel()
	for _, balancer := range []kgo.GroupBalancer{kgo.RangeBalancer(), kgo.CooperativeStickyBalancer()} {
		for _, request := range []kmsg.Key{kmsg.JoinGroup, kmsg.SyncGroup} {
			t.Run(balancer.ProtocolName()+"/"+request.Name(), func(t *testing.T) {
				f := newFixture(t, 1)
				f.produce(numbered(2))
				source := f.open(kgo.Balancers(balancer))
				dropped := f.receive(source, 2)
				// franz-go would hide a retriable error from the group session.
				failure := f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{request}, TopLevel: true, Err: kerr.UnknownServerError})
				f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat}, TopLevel: true, Err: kerr.RebalanceInProgress})
				require.NoError(t, failure.Wait(f.ctx(), 1))
				f.eventually(func() bool { return dropped[0].Ownership.Err() != nil })

				f.produce(numbered(1))
				redelivered := f.receive(source, 3)
				require.Zero(t, recordOf(redelivered[0]).Offset)
				f.ack(redelivered...)
				f.eventually(func() bool { return f.committed(0) == 3 })
			})
		}
	}
}

func TestRejoinsAfterADisconnect(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(1))
	proxy := conformance.NewProxy(t, f.broker.ListenAddrs()[0])
	source := f.open(dialOnly(proxy.Addr()), kgo.RequestRetries(1))
	lost := f.receive(source, 1)[0]
	proxy.Cut()
	f.eventually(func() bool { return lost.Ownership.Err() != nil })
	proxy.Restore()
	f.ack(f.receive(source, 1)...)
	f.eventually(func() bool { return f.committed(0) == 1 })
}

func TestIgnoresAnotherClientWithTheSameOptions(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(2))
	opts := ClientOptions(kgo.ConsumerGroup(f.topic))
	source, err := f.tryOpen(testConfig(f.client(opts...), f.topic))
	require.NoError(t, err)
	f.receive(source, 1)
	other := f.client(append(opts, kgo.ConsumerGroup("audit"), kgo.ConsumeTopics(f.topic))...)
	f.eventually(func() bool { return other.BufferedFetchRecords() > 0 })
	other.Close()
	f.ack(f.receive(source, 1)...)
	require.Zero(t, f.flush(source))
}
