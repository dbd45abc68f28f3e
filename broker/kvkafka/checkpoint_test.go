package kvkafka

import (
	"context"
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
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func (f *fixture) failCommits() *kfake.FaultHandle {
	return f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.InvalidCommitOffsetSize, Count: -1})
}

// crash ends a source without a final commit. Unlike a killed worker, the source leaves the group,
// so the next one need not wait for the session timeout.
func (f *fixture) crash(source *Source) {
	defer f.failCommits().Remove()
	require.NoError(f.t, source.Close(f.ctx()))
}

// stop releases records and closes their source, as Run does.
func (f *fixture) stop(source *Source, unsettled ...client.Envelope) {
	for _, envelope := range unsettled {
		require.NoError(f.t, envelope.Settler.Release(f.ctx()))
	}
	require.NoError(f.t, source.Close(f.ctx()))
}

func redelivered(envelopes []client.Envelope) (flags []bool) {
	for _, envelope := range envelopes {
		flags = append(flags, envelope.Redelivered)
	}
	return flags
}

func TestOnlyRecordsFromBeforeACrashAreRedelivered(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		f := newFixture(t, 1)
		f.produce(numbered(3))
		source := f.open(protocol, noBackgroundCommits)
		require.Equal(t, []bool{false}, redelivered(f.receive(source, 1)))
		f.crash(source)

		source = f.open(protocol, noBackgroundCommits)
		envelopes := f.receive(source, 3)
		f.produce(numbered(1))
		envelopes = append(envelopes, f.receive(source, 1)...)
		require.Equal(t, []bool{true, true, true, false}, redelivered(envelopes))
		f.ack(envelopes[:2]...)
		f.stop(source, envelopes[2:]...)

		require.Equal(t, []bool{true, false}, redelivered(f.receive(f.open(protocol), 2)),
			"a clean stop must pass on exactly the suspects that it has not settled")
	})
}

func TestRepeatedCrashesWidenTheRedeliveredRange(t *testing.T) {
	p := &partition{ownership: t.Context()}
	first := batch{p, kgo.EpochOffset{Offset: 7}, kgo.FetchPartition{HighWatermark: 350}}
	stored := commit{offset: kgo.EpochOffset{Offset: 7}, metadata: "kvonce running 20"}
	for _, want := range []int64{120, 220, 320, 350, 350} {
		p.inherit(parseCheckpoint(stored), first, 100)
		require.Equal(t, want, p.suspect)
		c, _ := p.runningCheckpoint()
		stored = commit{c.offset, c.metadata()}
	}
}

func TestCommitsKeepUpWithTheRecordsHandedOut(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(11))
	source := f.open(noBackgroundCommits)
	source.member.margin = 20
	f.receive(source, 11)
	f.eventually(func() bool { return f.broker.GroupInfo(f.topic).Commits[f.topic][0].Metadata == "kvonce running 11" })
	require.Zero(t, f.committed(0))
}

func TestCommitsOfOtherProgramsCountAsCleanStops(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(2))
	other := f.client(kgo.ConsumerGroup(f.topic), kgo.ConsumeTopics(f.topic))
	require.NoError(t, other.CommitRecords(f.ctx(), other.PollRecords(f.ctx(), 1).Records()...))
	other.Close()
	envelope := f.receive(f.open(), 1)[0]
	require.Equal(t, "1", envelope.Message.Key)
	require.False(t, envelope.Redelivered)
}

func TestNoRecordIsHandedOutBeforeTheStartIsRecorded(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(2))
	fault := f.failCommits()
	ctx, cancel := context.WithCancel(f.ctx())
	defer cancel()
	source := f.open(noBackgroundCommits,
		kgo.AutoCommitCallback(func(*kgo.Client, *kmsg.OffsetCommitRequest, *kmsg.OffsetCommitResponse, error) { cancel() }))
	for ctx.Err() == nil {
		envelopes, _ := source.Receive(ctx, 1)
		require.Empty(t, envelopes)
	}
	require.ErrorIs(t, ctx.Err(), context.Canceled)
	fault.Remove()
	require.Equal(t, "0", f.receive(source, 2)[0].Message.Key)
}

func TestLiveWorkerTakesOverFromAKilledOne(t *testing.T) {
	slow.Test(t)
	forEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		t.Parallel()
		timeout := kfake.BrokerConfigs(map[string]string{"group.consumer.session.timeout.ms": "2000"})
		f := createTopics(t, startBroker(t, timeout), "payments", 1)
		f.produce(numbered(2))
		proxy := conformance.NewProxy(t, f.broker.ListenAddrs()[0])
		killed := f.open(protocol, noBackgroundCommits, dialOnly(proxy.Addr()), kgo.RequestRetries(0),
			kgo.SessionTimeout(2*time.Second), kgo.RebalanceTimeout(2*time.Second))
		f.receive(killed, 1)
		proxy.Cut()
		require.Equal(t, []bool{true, true}, redelivered(f.receive(f.open(protocol), 2)))
	})
}

func TestRevokedRecordsAreRedeliveredWhileAHandlerMayHaveThem(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(3))
	source := f.open(kgo.Balancers(kgo.RangeBalancer()))
	before := f.receive(source, 2)
	f.ack(before[0])
	source.config.Client.ForceRebalance()
	f.eventually(func() bool { return before[1].Ownership.Err() != nil })
	after := f.receive(source, 2)
	require.Equal(t, []bool{true, false}, redelivered(after))

	f.ack(slices.Concat(before[1:], after[:1])...)
	f.stop(source, after[1])
	require.Equal(t, []bool{false}, redelivered(f.receive(f.open(), 1)))
}
