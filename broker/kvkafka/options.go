package kvkafka

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The client's limits for an uncompressed batch.
const (
	defaultBatchBytes   = 1_000_012 // franz-go's default
	unlimitedBatchBytes = 1 << 30   // franz-go's maximum
)

// ClientOptions returns your options together with the options that a [Source] needs. Your options
// must include [kgo.ConsumerGroup]. Call ClientOptions once for each client:
//
//	kafka, err := kgo.NewClient(kvkafka.ClientOptions(kgo.SeedBrokers(addr), kgo.ConsumerGroup("debits"))...)
//
// It also changes four defaults, which your options can override: the client skips aborted
// transactions, commits every second, fetches at most 4 MiB at a time from each broker, and lets a
// fetch wait for at most 500 ms.
//
// With [kgo.ServerSideBalancer], Kafka ignores [kgo.SessionTimeout], and uses the group's
// consumer.session.timeout.ms instead.
//
// [Source.Open] rejects options that could lose records, including your own
// [kgo.OnPartitionsRevoked] and [kgo.OnPartitionsLost].
func ClientOptions(opts ...kgo.Opt) []kgo.Opt {
	m := newMember()
	return append([]kgo.Opt{
		kgo.WithHooks(m),        // lets Source.Open find the member
		kgo.DisableAutoCommit(), // only the member commits
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsRevoked(m.revoked),
		kgo.OnPartitionsLost(m.lost),
		kgo.KeepControlRecords(), // the lag reaches 0 only if commits include transaction markers
		kgo.ProducerBatchMaxBytesFn(m.maxBatchBytes),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.AutoCommitInterval(time.Second),
		kgo.FetchMaxBytes(4 << 20),
		kgo.FetchMaxWait(stallTime / 2), // a resumed partition has to wait for the fetch in flight
	}, slices.DeleteFunc(slices.Clone(opts), isAutoCommitMarks)...)
}

// isAutoCommitMarks recognizes [kgo.AutoCommitMarks], which franz-go rejects next to
// [kgo.DisableAutoCommit]. With marks, it would undo every commit that moves back. Options are
// opaque, so only their effect identifies them.
func isAutoCommitMarks(opt kgo.Opt) bool {
	acceptedWith := func(other kgo.Opt) bool { return kgo.ValidateOpts(kgo.ConsumerGroup("any"), other, opt) == nil }
	return !acceptedWith(kgo.DisableAutoCommit()) && acceptedWith(kgo.AutoCommitMarks())
}

// maxBatchBytes returns the batch size limit for a topic. For the dead-letter topic it lifts the
// client's limit, so that only the broker's limit applies. Even with default settings, a broker
// accepts records that exceed franz-go's limit.
func (m *member) maxBatchBytes(topic string) int32 {
	if source := m.source.Load(); source != nil && topic == source.config.DeadLetterTopic {
		return unlimitedBatchBytes
	}
	return defaultBatchBytes
}

// memberOf returns the member whose callbacks ClientOptions installed last, or nil.
func memberOf(kafka *kgo.Client) (last *member) {
	hooks, _ := kafka.OptValue(kgo.WithHooks).([]kgo.Hook)
	for _, hook := range hooks {
		if m, ok := hook.(*member); ok {
			last = m
		}
	}
	return last
}

type probeKey struct{}

// callsMember reports whether a rebalance option is still set to the member's callback. Go
// functions are not comparable, so callsMember invokes the callback with no partitions, which
// franz-go itself may also do.
func callsMember(ctx context.Context, kafka *kgo.Client, option any) (called bool) {
	if callback, _ := kafka.OptValue(option).(func(context.Context, *kgo.Client, map[string][]int32)); callback != nil {
		callback(context.WithValue(ctx, probeKey{}, &called), kafka, nil)
	}
	return called
}

// confirmProbe reports whether ctx comes from callsMember, and if so records that the callback was
// reached.
func confirmProbe(ctx context.Context) bool {
	called, isProbe := ctx.Value(probeKey{}).(*bool)
	if isProbe {
		*called = true
	}
	return isProbe
}
