package kvkafka

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// countCommits returns an option that counts the successful commits of a client.
func countCommits(count *atomic.Int32) kgo.Opt {
	return kgo.AutoCommitCallback(
		func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
			if commitError(response, err) == nil {
				count.Add(1)
			}
		})
}

func TestCommitOfAnIdlePartitionIsRenewed(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, protocol kgo.Opt) {
		f := newFixture(t, 2)
		f.produce(numbered(2))
		source := f.open(protocol)
		f.ack(f.receive(source, 2)...)
		f.stop(source)

		var commits atomic.Int32
		source = f.open(protocol, countCommits(&commits))
		f.eventually(func() bool { return commits.Load() == 1 })
		f.stop(source)

		config := f.config(protocol, countCommits(&commits))
		memberOf(config.Client).renewInterval = time.Millisecond
		_, err := f.tryOpen(config)
		require.NoError(t, err)
		f.eventually(func() bool { return commits.Load() > 3 })
		stored := f.broker.GroupInfo(f.topic).Commits[f.topic]
		require.Len(t, stored, 1, "a partition without a commit must not get one")
		require.EqualValues(t, 2, stored[0].Offset)
		require.Equal(t, "kvonce stopped 2", stored[0].Metadata)
	})
}
