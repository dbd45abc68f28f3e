package kvkafka

import (
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client"
)

func (f *fixture) openReplay(config Config, consumer string) client.Source {
	source := NewSource(config).DeadLetters()
	run := client.SourceConfig{Consumer: consumer, Logger: slog.New(slog.DiscardHandler)}
	require.NoError(f.t, source.Open(f.ctx(), run))
	return source
}

func (f *fixture) drain(source client.Source) (all []client.Envelope) {
	for ctx := f.ctx(); ; {
		envelopes, err := source.Receive(ctx, 2)
		if err == io.EOF {
			return all
		}
		require.NoError(f.t, err)
		all = append(all, envelopes...)
	}
}

// replay acknowledges all dead letters except those with the given keys. It returns all keys.
func (f *fixture) replay(config Config, consumer string, leave ...string) []string {
	return f.finishReplay(f.openReplay(config, consumer), leave...)
}

func (f *fixture) finishReplay(source client.Source, leave ...string) (keys []string) {
	for _, envelope := range f.drain(source) {
		keys = append(keys, envelope.Message.Key)
		if slices.Contains(leave, envelope.Message.Key) {
			require.NoError(f.t, envelope.Settler.Release(f.ctx()))
		} else {
			f.ack(envelope)
		}
	}
	require.NoError(f.t, source.Close(f.ctx()))
	return keys
}

func (f *fixture) produceDead(records []*kgo.Record) {
	f.produce(records, kgo.DefaultProduceTopic(f.topic+deadSuffix))
}

func TestReplaySkipsTombstones(t *testing.T) {
	f := newFixture(t, 1)
	records := numbered(2)
	records[0].Value, records[1].Value = nil, []byte{}
	f.produceDead(records)
	config := f.config()
	config.SkipTombstones = true
	require.Equal(t, []string{"1"}, f.replay(config, "debits"))
}

func TestReplayRestoresTheOriginalRecord(t *testing.T) {
	f := newFixture(t, 2)
	require.NoError(t, f.broker.CreateTopic("refunds", 1, nil))
	records := numbered(3)
	records[0].Partition, records[1].Partition, records[2].Topic = 1, 1, "refunds"
	records[1].Timestamp = time.Now().Add(-time.Hour)
	f.produce(records)
	config := f.config(kgo.FetchMaxWait(10 * time.Millisecond)) // the replay's fetches wait for the worker's
	config.Topics = append(config.Topics, "refunds")
	config.Key = func(r *kgo.Record) (string, error) {
		return fmt.Sprint(r.Topic, r.Partition, r.Offset, r.Timestamp, r.Headers, r.Key), nil
	}
	source, _ := f.openWith(config, client.SourceConfig{})
	originals := f.receive(source, 3)
	for _, envelope := range originals {
		require.NoError(t, envelope.Settler.DeadLetter(f.ctx(), errRejected))
	}

	copies := f.drain(f.openReplay(config, "debits")) // with the client of a running worker
	require.Len(t, copies, 3)
	for i, original := range originals {
		require.NoError(t, copies[i].Invalid)
		require.Equal(t, original.Message, copies[i].Message)
		require.Equal(t, original.OrderKey, copies[i].OrderKey)
		require.Equal(t, client.DeadLetterCopy{
			Consumer: "debits", Reason: "rejected",
			Time: recordOf(original).Timestamp, ID: fmt.Sprint("payments-dead/0/", i),
		}, copies[i].Copy)
		require.NoError(t, original.Ownership.Err())
	}
}

func TestReplayOfDeadLettersWithoutAnOrigin(t *testing.T) {
	f := newFixture(t, 1)
	letters := numbered(2)
	letters[0].Headers = append(letters[0].Headers, kgo.RecordHeader{Key: adapter.ConsumerHeader, Value: []byte("audit")})
	f.produceDead(letters)
	config := f.config()
	config.Key = func(r *kgo.Record) (string, error) { return r.Topic + string(r.Value), nil }
	copies := f.drain(f.openReplay(config, "debits"))
	require.NoError(t, copies[0].Invalid)
	require.Equal(t, "payments0", copies[0].Message.Key)
	require.Equal(t, "audit", copies[0].Copy.Consumer)
	require.Empty(t, copies[1].Copy.Consumer)
	require.Equal(t, letters[1].Timestamp.UnixMilli(), copies[1].Copy.Time.UnixMilli())

	config.Topics = append(config.Topics, "refunds")
	require.ErrorContains(t, f.drain(f.openReplay(config, "debits"))[0].Invalid, "original topic")
}

// envelopeOf returns what a replay of the topic "payments" makes of a dead letter.
func envelopeOf(letter *kgo.Record, prepare func(*kgo.Record, *client.Message) error) client.Envelope {
	key := func(*kgo.Record) (string, error) { return "key", nil }
	r := &replay{config: Config{Topics: []string{"payments"}, Key: key, Prepare: prepare}}
	r.run.Consumer = "debits"
	return r.envelope(nil, letter)
}

func TestReplayInventsNoSequenceNumber(t *testing.T) {
	for field, value := range map[string]func(*kgo.Record) int64{
		"offset":    func(r *kgo.Record) int64 { return r.Offset },
		"partition": func(r *kgo.Record) int64 { return int64(r.Partition) },
		"timestamp": func(r *kgo.Record) int64 { return r.Timestamp.Unix() },
		"producer":  func(r *kgo.Record) int64 { return r.ProducerID },
	} {
		e := envelopeOf(&kgo.Record{Timestamp: time.Now()}, func(r *kgo.Record, m *client.Message) error {
			m.Entity, m.Sequence = "alice", uint64(value(r))
			return nil
		})
		require.ErrorContains(t, e.Invalid, "original "+field)
	}
}

func letterOf(original *kgo.Record) *kgo.Record {
	return &kgo.Record{Timestamp: time.Now().Add(-time.Hour), Headers: labelChoices(original, "debits", errRejected)[0]}
}

func TestProducerTimestampNeverMakesALetterYounger(t *testing.T) {
	for _, produced := range []time.Time{time.Now(), time.Now().AddDate(1, 0, 0), time.UnixMilli(-1)} {
		letter := letterOf(&kgo.Record{Topic: "payments", Timestamp: produced})
		require.Equal(t, letter.Timestamp, envelopeOf(letter, nil).Copy.Time)
	}
}

func TestLetterFromAnotherTopicIsAnotherConsumers(t *testing.T) {
	require.Equal(t, "debits on topic refunds", envelopeOf(letterOf(&kgo.Record{Topic: "refunds"}), nil).Copy.Consumer)
}

func TestRepeatedReplayReturnsOnlyWhatWasLeft(t *testing.T) {
	f := newFixture(t, 1)
	f.produceDead(numbered(6))
	config := f.config()
	require.Len(t, f.replay(config, "debits", "1", "4"), 6)
	require.Equal(t, []string{"1", "4"}, f.replay(config, "debits", "4"))
	require.Equal(t, []string{"4"}, f.replay(config, "debits"))
	require.Empty(t, f.replay(config, "debits"))
	require.Len(t, f.replay(config, "audit"), 6)
	require.Nil(t, f.broker.GroupInfo(f.topic), "a replay used the workers' group")
}

func TestMovingTheReplayGroupsOffsetSkipsDeadLetters(t *testing.T) {
	f := newFixture(t, 1)
	f.produceDead(numbered(4))
	config := f.config()
	f.replay(config, "debits", "0", "3")
	tool := f.client(kgo.ConsumerGroup("payments.replay.debits"), kgo.ConsumeTopics(f.topic+deadSuffix))
	require.NoError(t, tool.CommitRecords(f.ctx(), tool.PollRecords(f.ctx(), 1).Records()...))
	tool.Close()
	require.Equal(t, []string{"1", "2", "3"}, f.replay(config, "debits"))
}

func TestReplayEndsAtTheOffsetsThatItSawAtTheStart(t *testing.T) {
	f := newFixture(t, 1)
	dead := f.topic + deadSuffix
	require.NoError(t, f.broker.DeleteTopic(dead))
	require.NoError(t, f.broker.CreateTopic(dead, 5, nil))
	records := numbered(10)
	for i, partition := range []int32{0, 0, 0, 1, 1, 1, 2, 3, 3, 1} { // partition 4 stays empty
		records[i].Topic, records[i].Partition = dead, partition
	}
	begin := func(id string, record *kgo.Record) *kgo.Client {
		producer := f.client(kgo.TransactionalID(id), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(t, beginWith(f.ctx(), producer, record))
		return producer
	}
	// Partition 0 ends at an open transaction, right after an aborted record without its marker.
	require.NoError(t, begin("committed", records[0]).EndTransaction(f.ctx(), kgo.TryCommit))
	aborted := begin("aborted", records[1])
	begin("open", records[2])
	require.NoError(t, aborted.EndTransaction(f.ctx(), kgo.TryAbort))
	f.produce(records[3:9])
	require.NoError(t, f.broker.DeleteRecords(dead, 1, 1))
	require.NoError(t, f.broker.DeleteRecords(dead, 2, 1))

	config := f.config()
	source := f.openReplay(config, "debits")
	require.NoError(t, f.broker.DeleteRecords(dead, 3, 2))
	f.produce(records[9:])
	require.Equal(t, []string{"0", "4", "5"}, f.finishReplay(source))
	require.Equal(t, []string{"9"}, f.replay(config, "debits"))
}

func TestReplayRetriesTransientErrorsAndKeepsProgressWithinTheBrokersLimit(t *testing.T) {
	f := newFixture(t, 1)
	f.produceDead(numbered(3))
	config := f.config()
	f.broker.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.NotLeaderForPartition},
		kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetCommit}, Err: kerr.OffsetMetadataTooLarge})
	require.Len(t, f.replay(config, "debits", "1"), 3)
	require.Equal(t, []string{"1"}, f.replay(config, "debits"))
}

func TestStoredProgressNeverSkipsADeadLetterThatWasLeft(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for _, size := range []int64{0, 1, 50, 3000, 8000} {
		var p progress
		done := make([]bool, size)
		for range size {
			offset := random.Int64N(size)
			done[offset] = true
			p.add(offset, offset+1)
		}
		offset, metadata := p.encode(maxProgressBytes)
		require.LessOrEqual(t, len(metadata), maxProgressBytes)
		stored := decodeProgress(commit{kgo.EpochOffset{Offset: offset}, metadata})
		forgotten := 0
		for i := range size {
			if skipped := stored.skip(i) > i; skipped && !done[i] {
				t.Fatalf("offset %d of %d was lost", i, size)
			} else if !skipped && done[i] {
				forgotten++
			}
		}
		require.Equal(t, len(p) > 1500, forgotten > 0, "%d ranges", len(p))
		require.Len(t, decodeProgress(commit{kgo.EpochOffset{Offset: offset + 1}, metadata}), 1)
	}
}
