package kvkafka

import (
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

var errRejected = errors.New("rejected")

func incompressible(size int) []byte {
	value := make([]byte, size)
	rand.Read(value)
	return value
}

func TestDeadLetterKeepsTheWholeRecord(t *testing.T) {
	t.Parallel()
	for name, value := range map[string][]byte{"tombstone": nil, "above the client's limit": incompressible(1_040_000)} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1)
			headers := []kgo.RecordHeader{{Key: "trace", Value: []byte{0, 255}}, {Key: "trace"}}
			original := &kgo.Record{Key: []byte("alice"), Value: value, Timestamp: time.UnixMilli(1_700_000_000_120),
				Headers: append(headers, kgo.RecordHeader{Key: adapter.ReasonHeader, Value: []byte("earlier")})}
			f.produce([]*kgo.Record{original}, kgo.ProducerBatchMaxBytes(2<<20))
			source := f.open()
			envelope := f.receive(source, 1)[0]
			require.ErrorContains(t, envelope.Invalid, "no key")
			clear(envelope.Message.Body)
			require.NoError(t, envelope.Settler.DeadLetter(f.ctx(), errors.New("two\nlines")))

			letter := f.firstDeadLetter()
			require.Equal(t, original.Key, letter.Key)
			require.Equal(t, value, letter.Value)
			require.Equal(t, append(headers,
				kgo.RecordHeader{Key: "kvonce-consumer", Value: []byte("debits")},
				kgo.RecordHeader{Key: "kvonce-topic", Value: []byte("payments")},
				kgo.RecordHeader{Key: "kvonce-partition", Value: []byte("0")},
				kgo.RecordHeader{Key: "kvonce-offset", Value: []byte("0")},
				kgo.RecordHeader{Key: "kvonce-timestamp", Value: []byte("2023-11-14T22:13:20.120Z")},
				kgo.RecordHeader{Key: "kvonce-reason", Value: []byte("two lines")}), letter.Headers)
			require.Greater(t, letter.Timestamp.Sub(original.Timestamp), time.Hour)
			require.Zero(t, f.flush(source), "only Ack may commit")
		})
	}
}

func TestDeadLetterFailsOnlyIfTheRecordItselfIsTooLarge(t *testing.T) {
	f := newFixture(t, 1)
	f.recreate(f.topic+deadSuffix, map[string]string{"max.message.bytes": "4096"})
	records := numbered(2)
	records[0].Value, records[1].Value = incompressible(5000), incompressible(3900)
	f.produce(records)
	envelopes := f.receive(f.open(kgo.ProducerBatchCompression(kgo.NoCompression())), 2)
	reason := errors.New(strings.Repeat("x", 500))
	err := envelopes[0].Settler.DeadLetter(f.ctx(), reason)
	require.ErrorIs(t, err, kerr.MessageTooLarge)
	require.ErrorContains(t, err, "max.message.bytes")

	require.NoError(t, envelopes[1].Settler.DeadLetter(f.ctx(), reason))
	letter := f.firstDeadLetter()
	require.Equal(t, records[1].Value, letter.Value)
	require.Equal(t, append(records[1].Headers, kgo.RecordHeader{Key: adapter.ConsumerHeader, Value: []byte("debits")}),
		letter.Headers)
}

func TestDeadLetterIsCancelledWhileTheBrokerHangs(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(1))
	envelope := f.receive(f.open(), 1)[0]
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	resume := f.ctx()
	f.broker.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		cancel()
		f.broker.SleepControl(func() { <-resume.Done() })
		return nil, nil, false
	})
	require.ErrorIs(t, envelope.Settler.DeadLetter(ctx, errRejected), context.Canceled)
}

func TestDeadLetterFindsARecreatedTopic(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(2))
	envelopes := f.receive(f.open(), 2)
	require.NoError(t, envelopes[0].Settler.DeadLetter(f.ctx(), errRejected))
	f.recreate(f.topic+deadSuffix, nil)
	f.eventually(func() bool { return envelopes[1].Settler.DeadLetter(t.Context(), errRejected) == nil })
	require.Equal(t, "1", string(f.firstDeadLetter().Value))
}

func TestCodeNeverDisplacesTheReason(t *testing.T) {
	choices := labelChoices(&kgo.Record{}, "debits", &consume.Error{Code: "DEAD"})
	require.Equal(t, append(choices[1], kgo.RecordHeader{Key: "kvonce-code", Value: []byte("DEAD")}), choices[0])
	require.NotEmpty(t, label(&kgo.Record{Headers: choices[1]}, adapter.ReasonHeader))
}
