package kvkafka

import (
	"context"
	"runtime"
	"testing"
	"weak"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/conformance"
	"github.com/kvonce/kvonce/client"
)

func TestOrderIsPerPartitionAndRecordKey(t *testing.T) {
	f := newFixture(t, 2)
	records := numbered(5)
	records[1].Key = records[0].Key
	records[2].Key, records[2].Partition = records[0].Key, 1
	records[4].Key = nil
	f.produce(records)
	order := map[string]string{}
	for _, envelope := range f.receive(f.open(), 5) {
		order[envelope.Message.Key] = envelope.OrderKey
	}
	require.Equal(t, order["0"], order["1"])
	require.NotContains(t, []string{order["2"], order["3"], ""}, order["0"])
	require.Empty(t, order["4"])
}

func TestOrderKeyReplacesTheRecordKeyWithinAPartition(t *testing.T) {
	f := newFixture(t, 2)
	records := numbered(4)
	records[2].Partition = 1
	f.produce(records)
	config := f.config()
	config.OrderKey = func(r *kgo.Record) string {
		return map[string]string{"0": "alice", "1": "alice", "2": "alice"}[string(r.Value)]
	}
	source, _ := f.openWith(config, client.SourceConfig{})
	order := map[string]string{}
	for _, envelope := range f.receive(source, 4) {
		order[envelope.Message.Key] = envelope.OrderKey
	}
	require.Equal(t, map[string]string{
		"0": "payments/0/alice", "1": "payments/0/alice", "2": "payments/1/alice", "3": "",
	}, order)
}

func TestPrepareCanChangeTheTopicAndHeaders(t *testing.T) {
	f := newFixture(t, 1)
	records := numbered(1)
	records[0].Headers = append(records[0].Headers,
		kgo.RecordHeader{Key: "trace", Value: []byte("a")}, kgo.RecordHeader{Key: "trace", Value: []byte{255}})
	f.produce(records)
	config := f.config()
	config.Prepare = func(_ *kgo.Record, m *client.Message) error {
		m.Topic += ".v1"
		delete(m.Headers, conformance.KeyHeader)
		return nil
	}
	source, _ := f.openWith(config, client.SourceConfig{})
	envelope := f.receive(source, 1)[0]
	require.Equal(t, "payments.v1", envelope.Message.Topic)
	require.Equal(t, client.Headers{"trace": {"a", "\xff"}}, envelope.Message.Headers)
	require.Equal(t, records[0].Headers, recordOf(envelope).Headers)
}

func TestRecordsCanBeAcknowledgedAfterReceiveIsCancelled(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(1))
	source := f.open()
	envelopes := f.receive(source, 1)
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := source.Receive(cancelled, 1)
	require.ErrorIs(t, err, context.Canceled)
	f.ack(envelopes...)
	require.NoError(t, source.Close(f.ctx()))
	require.EqualValues(t, 1, f.committed(0))
}

func TestReceiveReportsPermanentErrors(t *testing.T) {
	t.Parallel()
	deny := func(key kmsg.Key, err *kerr.Error) func(*fixture, *Source) {
		return func(f *fixture, _ *Source) { f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: err, Count: -1}) }
	}
	for name, test := range map[string]struct {
		cause func(*fixture, *Source)
		want  error
	}{
		"closed client":   {func(_ *fixture, s *Source) { s.config.Client.Close() }, kgo.ErrClientClosed},
		"recreated topic": {func(f *fixture, _ *Source) { f.recreate(f.topic, nil) }, kerr.UnknownTopicID},
		"topic denied":    {deny(kmsg.Fetch, kerr.TopicAuthorizationFailed), kerr.TopicAuthorizationFailed},
		"group denied":    {deny(kmsg.Heartbeat, kerr.GroupAuthorizationFailed), kerr.GroupAuthorizationFailed},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1)
			f.produce(numbered(1))
			source := f.open()
			f.receive(source, 1)
			test.cause(f, source)
			require.ErrorIs(t, f.receiveError(source), test.want)
		})
	}
}

// bufferWatcher reports the buffer into which franz-go read each record.
type bufferWatcher chan weak.Pointer[byte]

func (w bufferWatcher) OnFetchRecordBuffered(record *kgo.Record) { w <- weak.Make(&record.Value[0]) }

func TestHeldRecordDoesNotRetainItsFetchResponse(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(1))
	buffers := make(bufferWatcher, 100)
	held := f.receive(f.open(kgo.WithHooks(buffers)), 1)
	buffer := <-buffers
	f.eventually(func() bool {
		runtime.GC()
		return buffer.Value() == nil
	})
	f.ack(held...)
}

func TestTombstonesAreSkippedButEmptyValuesAreNot(t *testing.T) {
	f := newFixture(t, 1)
	records := numbered(3)
	records[0].Value, records[1].Value = nil, []byte{}
	f.produce(records)
	config := f.config()
	config.SkipTombstones = true
	source, _ := f.openWith(config, client.SourceConfig{})
	envelopes := f.receive(source, 2)
	require.Equal(t, "1", envelopes[0].Message.Key)
	require.Equal(t, 1, f.flush(source))
}

func TestFailedKeyFunctionCanBeCalledAgain(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(1))
	config, outage := f.config(), client.RetryLater(nil)
	config.Key = func(r *kgo.Record) (string, error) { return string(r.Value), outage }
	source, _ := f.openWith(config, client.SourceConfig{})
	envelope := f.receive(source, 1)[0]
	require.ErrorIs(t, envelope.Invalid, outage)
	require.NotNil(t, envelope.Extract)
	outage = nil
	again := envelope.Extract()
	require.NoError(t, again.Invalid)
	require.Equal(t, "0", again.Message.Key)
}
