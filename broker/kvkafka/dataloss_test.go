package kvkafka

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/client"
)

// deleteUnread leaves a group at offset 2 of a partition that starts at offset 5.
func (f *fixture) deleteUnread() {
	f.produce(numbered(6))
	source := f.open()
	f.ack(f.receive(source, 2)...)
	f.stop(source)
	require.NoError(f.t, f.broker.DeleteRecords(f.topic, 0, 5))
}

func TestRecordsDeletedWhileTheGroupWasDownAreLogged(t *testing.T) {
	f := newFixture(t, 1)
	f.deleteUnread()
	source, log := f.openWith(f.config(), client.SourceConfig{})
	require.Equal(t, "5", f.receive(source, 1)[0].Message.Key)
	require.Regexp(t, `ERROR.*deleted records.* topic=payments partition=0 first_offset=2 last_offset=4`, log)
}

func TestRecordsDeletedAheadOfARunningWorkerAreLogged(t *testing.T) {
	f := newFixture(t, 1)
	for _, record := range numbered(6) {
		f.produce([]*kgo.Record{record})
	}
	require.NoError(t, f.broker.DeleteRecords(f.topic, 0, 1))
	// The client fetches at most one batch ahead, and each batch has one record.
	source, log := f.openWith(f.config(kgo.FetchMaxPartitionBytes(1)), client.SourceConfig{})
	last := recordOf(f.receive(source, 1)[0]).Offset
	require.NotContains(t, log.String(), "ERROR", "a new group has no claim to older records")
	require.NoError(t, f.broker.DeleteRecords(f.topic, 0, 5))
	for offset := last; offset < 5; offset = recordOf(f.receive(source, 1)[0]).Offset {
		last = offset
	}
	require.Regexp(t, fmt.Sprintf(`ERROR.* first_offset=%d last_offset=4`, last+1), log)
}

// stopOnDataLoss runs a source with StopOnDataLoss, which must fail before it delivers a record.
func (f *fixture) stopOnDataLoss() (err error) {
	config := f.config()
	config.StopOnDataLoss = true
	source, _ := f.openWith(config, client.SourceConfig{})
	for ctx := f.ctx(); err == nil; {
		var envelopes []client.Envelope
		envelopes, err = source.Receive(ctx, 1)
		require.Empty(f.t, envelopes)
	}
	f.stop(source)
	return err
}

func TestStopOnDataLossStopsUntilItIsUnset(t *testing.T) {
	f := newFixture(t, 1)
	f.deleteUnread()
	err := f.stopOnDataLoss()
	require.ErrorIs(t, err, ErrDataLoss)
	require.ErrorContains(t, err, "offsets 2 to 4;")
	require.EqualValues(t, 2, f.committed(0))

	source := f.open()
	f.ack(f.receive(source, 1)...)
	require.Equal(t, 6, f.flush(source))
}

// commitBeforeMarker leaves a group where other Kafka clients do: after a transaction's last record.
func (f *fixture) commitBeforeMarker() {
	f.transact("producer", numbered(1), kgo.TryCommit)
	f.commitAsOperator(kgo.EpochOffset{Epoch: -1, Offset: 1})
}

func TestMarkerThatAWorkerHasSeenIsNotReportedAsLost(t *testing.T) {
	f := newFixture(t, 1)
	f.commitBeforeMarker()
	source := f.open()
	require.Empty(t, f.receiveUntil(source, func() bool { return f.committed(0) == 2 }))
	f.stop(source)
	require.NoError(t, f.broker.DeleteRecords(f.topic, 0, 2))
	f.produce(numbered(1))
	source, log := f.openWith(f.config(), client.SourceConfig{})
	f.receive(source, 1)
	require.NotContains(t, log.String(), "ERROR")
}

func TestSingleDeletedOffsetIsReportedAsAPossibleMarker(t *testing.T) {
	f := newFixture(t, 1)
	f.commitBeforeMarker()
	require.NoError(t, f.broker.DeleteRecords(f.topic, 0, 2))
	f.produce(numbered(1))
	require.ErrorContains(t, f.stopOnDataLoss(), "offset 1, which may have held only a transaction marker")
}
