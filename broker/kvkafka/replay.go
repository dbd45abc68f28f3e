package kvkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

const replayCommitInterval = time.Second

// DeadLetters returns the source for [consume.Replay]. It joins no group, and keeps its
// progress in the offsets of the group "GROUP.replay.CONSUMER". Dead letters stay in their topic
// until Kafka deletes them, but later replays skip those that were acknowledged.
func (s *Source) DeadLetters() consume.Source { return &replay{config: s.config} }

// replay reads the partitions of the dead-letter topic, one after another.
type replay struct {
	config Config
	run    consume.SourceConfig
	group  string
	reader reader

	partitions []*replayPartition
	unread     []*replayPartition
	fetched    []*kgo.Record // the next records of unread[0]
	lastCommit time.Time

	mu sync.Mutex // guards each partition's progress
}

type replayPartition struct {
	number    int32
	next, end int64 // the offsets that remain to be fetched
	done      progress
}

func (r *replay) Open(ctx context.Context, run consume.SourceConfig) error {
	if err := r.config.checkFields(); err != nil {
		return adapter.OpenError("kvkafka", err)
	}
	run.Logger = cmp.Or(run.Logger, slog.Default())
	r.run, r.lastCommit = run, time.Now()
	r.group = groupOf(r.config.Client) + ".replay." + url.PathEscape(run.Consumer)
	r.reader = reader{kafka: r.config.Client, topic: r.config.DeadLetterTopic}
	if err := r.load(ctx); err != nil {
		if isAny(err, kerr.GroupAuthorizationFailed, kerr.TopicAuthorizationFailed) {
			err = fmt.Errorf("grant the Read permission on both: %w", err)
		}
		return adapter.OpenError("kvkafka", fmt.Errorf("read dead-letter topic %q with group %q: %w",
			r.reader.topic, r.group, adapter.RequestError(err, isMisconfigured)))
	}
	return nil
}

// load finds out which offsets to read.
func (r *replay) load(ctx context.Context) error {
	kafka, topic := r.config.Client, r.reader.topic
	numbers, err := r.reader.open(ctx)
	if err != nil {
		return err
	}
	commits, err := fetchCommits(ctx, kafka, r.group,
		kmsg.OffsetFetchRequestGroupTopic{Topic: topic, TopicID: r.reader.id, Partitions: numbers})
	if err != nil {
		return err
	}
	starts, err := listOffsets(ctx, kafka, topic, numbers, logStart)
	if err != nil {
		return err
	}
	ends, err := listOffsets(ctx, kafka, topic, numbers, logEnd)
	if err != nil {
		return err
	}
	for _, number := range numbers {
		p := &replayPartition{number: number, end: ends[number], done: decodeProgress(commits[number])}
		if len(p.done) > 0 && p.done[len(p.done)-1].end > p.end {
			p.done = nil // the partition was truncated or recreated, so its offsets have been reused
		}
		p.done.add(0, starts[number])
		r.partitions = append(r.partitions, p)
	}
	r.unread = r.partitions
	return nil
}

func (r *replay) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	if time.Since(r.lastCommit) >= replayCommitInterval {
		if err := r.commit(ctx); err != nil && ctx.Err() == nil {
			r.run.Logger.Warn("cannot store the replay's progress; continuing", "error", err)
		}
	}
	var backoff adapter.Backoff
	logins := grace{period: gracePeriod}
	for len(r.fetched) == 0 {
		switch err := r.fetch(ctx); {
		case err == nil:
			backoff.Reset()
		case err == io.EOF:
			return nil, err
		case ctx.Err() != nil || (isPermanentReadError(err) && !logins.excuses(err, kerr.SaslAuthenticationFailed)):
			return nil, fmt.Errorf("kvkafka: read dead-letter topic %q: %w", r.reader.topic, cmp.Or(ctx.Err(), err))
		default:
			r.run.Logger.Warn("cannot read the dead-letter topic; retrying", "topic", r.reader.topic, "error", err)
			_ = backoff.Wait(ctx) // if ctx is done, the next fetch fails
		}
	}
	envelopes := make([]consume.Envelope, min(limit, len(r.fetched)))
	for i := range envelopes {
		envelopes[i] = r.envelope(r.unread[0], r.fetched[i])
	}
	r.fetched = r.fetched[len(envelopes):]
	return envelopes, nil
}

// fetch advances in the current partition or moves to the next one. It returns io.EOF at the end.
func (r *replay) fetch(ctx context.Context) error {
	if len(r.unread) == 0 {
		return io.EOF
	}
	p := r.unread[0]
	r.mu.Lock()
	p.next = p.done.skip(p.next)
	r.mu.Unlock()
	if p.next >= p.end {
		r.unread = r.unread[1:]
		return nil
	}
	records, next, err := r.reader.read(ctx, p.number, p.next)
	if err != nil {
		return fmt.Errorf("partition %d: %w", p.number, err)
	}
	next = min(next, p.end)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fetched = slices.DeleteFunc(records, func(record *kgo.Record) bool {
		skipped := r.config.SkipTombstones && record.Value == nil
		return skipped || record.Offset >= p.end || p.done.skip(record.Offset) != record.Offset
	})
	// The offsets between these records are done, or hold markers, unwanted records or nothing.
	for _, record := range r.fetched {
		p.done.add(p.next, record.Offset)
		p.next = record.Offset + 1
	}
	p.done.add(p.next, next)
	p.next = next
	return nil
}

func (r *replay) envelope(p *replayPartition, letter *kgo.Record) consume.Envelope {
	record, hasOrigin := restore(letter, r.config.Topics)
	describe := func(record kgo.Record) consume.Envelope { return r.config.envelope(&record) }
	envelope := adapter.Restored(*record, describe, lostFields(hasOrigin, r.config.Topics))
	envelope.Settler = replayDelivery{r, p, letter.Offset}
	var otherSource string
	if topic := label(letter, topicHeader); topic != "" && !slices.Contains(r.config.Topics, topic) {
		otherSource = "topic " + topic
	}
	envelope.Copy = adapter.DescribeCopy(func(name string) string { return label(letter, name) }, r.run, otherSource)
	envelope.Copy.Time = adapter.Earliest(record.Timestamp, letter.Timestamp)
	envelope.Copy.ID = fmt.Sprintf("%s/%d/%d", letter.Topic, letter.Partition, letter.Offset)
	return envelope
}

func (r *replay) Close(ctx context.Context) error {
	if err := r.commit(ctx); err != nil {
		return fmt.Errorf("kvkafka: store the replay's progress in group %q: %w", r.group, err)
	}
	return nil
}

// commit also stores unchanged progress, because Kafka expires the offsets of a group without
// members. Concurrent replays may overwrite each other's progress, which only causes duplicates.
func (r *replay) commit(ctx context.Context) error {
	defer func() { r.lastCommit = time.Now() }()
	for maxBytes := maxProgressBytes; len(r.partitions) > 0; maxBytes /= 4 {
		err := commitError(r.commitRequest(maxBytes).RequestWith(ctx, r.config.Client))
		if maxBytes == 0 || !errors.Is(err, kerr.OffsetMetadataTooLarge) {
			return err
		}
	}
	return nil
}

func (r *replay) commitRequest(maxBytes int) *kmsg.OffsetCommitRequest {
	r.mu.Lock()
	defer r.mu.Unlock()
	topic := kmsg.OffsetCommitRequestTopic{Topic: r.reader.topic, TopicID: r.reader.id}
	for _, p := range r.partitions {
		offset, metadata := p.done.encode(maxBytes)
		entry := kmsg.NewOffsetCommitRequestTopicPartition()
		entry.Partition, entry.Offset, entry.Metadata = p.number, offset, &metadata
		topic.Partitions = append(topic.Partitions, entry)
	}
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group, request.Topics = r.group, []kmsg.OffsetCommitRequestTopic{topic}
	return request
}

// replayDelivery is the [consume.Settler] of one dead letter.
type replayDelivery struct {
	replay    *replay
	partition *replayPartition
	offset    int64
}

func (d replayDelivery) Ack(context.Context) error {
	d.replay.mu.Lock()
	defer d.replay.mu.Unlock()
	d.partition.done.add(d.offset, d.offset+1)
	return nil
}

func (replayDelivery) Release(context.Context) error   { return nil }
func (replayDelivery) Heartbeat(context.Context) error { return nil }

func (replayDelivery) DeadLetter(context.Context, error) error {
	return errors.New("kvkafka: the record is already a dead letter")
}
