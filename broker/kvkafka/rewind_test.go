package kvkafka

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/client"
)

// commitAsOperator sets the offset of partition 0 while the group has no members.
func (f *fixture) commitAsOperator(at kgo.EpochOffset) {
	kafka := f.client()
	topic, err := describeTopic(f.ctx(), kafka, f.topic)
	require.NoError(f.t, err)
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group, request.Topics = f.topic, []kmsg.OffsetCommitRequestTopic{{Topic: f.topic, TopicID: topic.TopicID,
		Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: at.Offset, LeaderEpoch: at.Epoch}}}}
	require.NoError(f.t, commitError(request.RequestWith(f.ctx(), kafka)))
}

// receiveUntil acknowledges whatever arrives until the condition holds, and returns the keys.
func (f *fixture) receiveUntil(source *Source, condition func() bool) (keys []string) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.ctx())
	stopped := make(chan error, 1)
	go func() {
		var err error
		for err == nil {
			var envelopes []client.Envelope
			envelopes, err = source.Receive(ctx, 100)
			for _, envelope := range envelopes {
				keys = append(keys, envelope.Message.Key)
				_ = envelope.Settler.Ack(ctx) // it cannot fail
			}
		}
		stopped <- err
	}()
	f.eventually(func() bool { return len(stopped) > 0 || condition() })
	cancel()
	require.ErrorIs(f.t, <-stopped, context.Canceled)
	return keys
}

func TestCommitBeyondTheEndOfTheLogIsMovedBack(t *testing.T) {
	for name, epoch := range map[string]int32{"same epoch": 0, "no epoch": -1, "higher epoch": 7} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1)
			f.produce(numbered(100))
			f.commitAsOperator(kgo.EpochOffset{Epoch: epoch, Offset: 1000})
			source, log := f.openWith(f.config(), client.SourceConfig{})
			f.receiveUntil(source, func() bool { return f.committed(0) == 100 })
			f.stop(source)
			require.Regexp(t, `ERROR.*truncated.* consumed_to=1000`, log)
			require.EqualValues(t, 100, f.committed(0))

			f.produce(numbered(120)[100:])
			require.Equal(t, "100", f.receive(f.open(), 20)[0].Message.Key)
		})
	}
}

func TestCommitsAdvanceFromAnInheritedEpochThatIsTooHigh(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(10))
	f.commitAsOperator(kgo.EpochOffset{Epoch: 7, Offset: 4})
	source := f.open()
	f.ack(f.receive(source, 6)...)
	require.Equal(t, 10, f.flush(source))
}

func TestUnsettledRecordsDoNotHoldTheCommitAheadOfARewind(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(4))
	source := f.open()
	before := f.receive(source, 4)
	f.ack(before[:3]...)
	require.Equal(t, 3, f.flush(source))
	// franz-go moves its position in this way when a broker has lost the end of the log.
	source.config.Client.SetOffsets(map[string]map[int32]kgo.EpochOffset{f.topic: {0: {Epoch: -1, Offset: 1}}})
	after := f.receive(source, 3)
	require.Equal(t, 1, f.flush(source))
	require.Empty(t, source.config.Client.MarkedOffsets(), "franz-go would commit the old offset again")
	f.ack(append(after, before[3])...)
	require.Equal(t, 4, f.flush(source))
}

func TestStopOnDataLossKeepsACommitBeyondTheEndOfTheLog(t *testing.T) {
	for name, epoch := range map[string]int32{"same epoch": 0, "no epoch": -1} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1)
			f.produce(numbered(1))
			f.commitAsOperator(kgo.EpochOffset{Epoch: epoch, Offset: 1000})
			require.ErrorIs(t, f.stopOnDataLoss(), ErrDataLoss)
			require.EqualValues(t, 1000, f.committed(0))
		})
	}
}
