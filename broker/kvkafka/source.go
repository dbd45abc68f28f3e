// Package kvkafka connects [consume.Run] to a Kafka consumer group, using franz-go.
//
// Records with the same partition and record key are handled in order, and all others concurrently.
// An offset is committed only when every earlier record is applied or in the dead-letter topic.
package kvkafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// Config configures a [Source]. Client, Topics, Key and DeadLetterTopic are required.
type Config struct {
	// Client must be created with [ClientOptions]. It can be used for only one call of Run, because
	// franz-go cannot rejoin a group that it has left. You can use the client to produce records
	// and for any number of replays, but you must not poll or commit with it. Close it after Run
	// returns.
	Client *kgo.Client
	// Topics are the topics to consume.
	Topics []string
	// Key returns a record's business key. Any error except [consume.RetryLater] dead-letters the
	// record. Key, Prepare and OrderKey must not modify the record.
	Key func(*kgo.Record) (string, error)
	// Prepare sets other fields of the message, such as Fingerprint, Entity and Sequence.
	Prepare func(*kgo.Record, *consume.Message) error
	// DeadLetterTopic receives the records that cannot be applied. It must not be compacted.
	DeadLetterTopic string
	// OrderKey replaces the record key for ordering. Records of one partition with the same order
	// key are handled one at a time, in order. An empty result leaves the record unordered.
	OrderKey func(*kgo.Record) string
	// StopOnDataLoss makes Run return [ErrDataLoss] if Kafka has deleted records that the group has
	// not consumed, or has truncated a partition. By default, Run logs an error and continues.
	// A committed offset beyond the end of a partition, as after a migration between clusters,
	// counts as a truncation.
	StopOnDataLoss bool
	// SkipTombstones makes Run and Replay commit past the records whose value is null, without
	// calling Key or the handler.
	SkipTombstones bool
}

// Source is a [consume.Source] for a Kafka consumer group.
type Source struct {
	config          Config
	logger          *slog.Logger
	member          *member
	deadLetters     *deadLetters
	stopCommits     func()
	stopWatching    func()
	blockedInterval time.Duration
	// polled holds the records that franz-go has returned and that are not yet tracked. It outlives
	// a failed call of Receive, because franz-go does not return those records again.
	polled []batch
}

// batch is a run of records from one partition. A batch without records only moves the position.
type batch struct {
	partition *partition
	start     kgo.EpochOffset
	kgo.FetchPartition
}

var _ consume.DeadLetterSource = (*Source)(nil)

// NewSource returns a source for [consume.Run] or [consume.Replay]. The config is
// not validated until the source is opened.
func NewSource(config Config) *Source {
	return &Source{config: config, blockedInterval: blockedInterval}
}

// Open validates the client and the topics, and starts joining the group.
func (s *Source) Open(ctx context.Context, run consume.SourceConfig) error {
	return adapter.OpenError("kvkafka", s.open(ctx, run))
}

func (s *Source) open(ctx context.Context, run consume.SourceConfig) error {
	logger := cmp.Or(run.Logger, slog.Default())
	if err := s.config.validate(ctx, logger); err != nil {
		return err
	}
	kafka := s.config.Client
	member := memberOf(kafka)
	if !member.source.CompareAndSwap(nil, s) {
		return errClientUsed
	}
	s.logger, s.member = logger, member
	member.configure(kafka, run, logger)
	s.deadLetters = newDeadLetters(kafka, s.config.DeadLetterTopic, run.Consumer)
	s.stopCommits = member.commitPeriodically()
	s.stopWatching = s.watchTopics()
	kafka.AddConsumeTopics(s.config.Topics...)
	return nil
}

// watchTopics logs blocked partitions until the client is closed or stop is called.
func (s *Source) watchTopics() (stop func()) {
	ctx, cancel := context.WithCancel(s.config.Client.Context())
	var watches sync.WaitGroup
	for _, topic := range s.config.Topics {
		w := blockedWatch{kafka: s.config.Client, topic: topic, log: &logthrottle.Logger{Unthrottled: s.logger}}
		watches.Go(func() { w.run(ctx, s.blockedInterval) })
	}
	return func() {
		cancel()
		watches.Wait()
	}
}

// Receive waits for records and returns at most limit of them.
func (s *Source) Receive(ctx context.Context, limit int) ([]consume.Envelope, error) {
	// The member ends the wait as soon as it can hand out records that it has held back.
	wait, wake := context.WithCancel(ctx)
	defer wake()
	envelopes, delay := s.member.handOut(limit, wake)
	if len(envelopes) > 0 {
		return envelopes, nil
	}
	if delay > 0 {
		sleep, cancel := context.WithTimeout(wait, delay)
		defer cancel()
		<-sleep.Done()
	} else if err := s.fetch(ctx, wait, limit); err != nil {
		return nil, fmt.Errorf("kvkafka: consume: %w", err)
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("kvkafka: consume: %w", err)
	}
	envelopes, _ = s.member.handOut(limit, wake)
	return envelopes, nil
}

// fetch passes up to limit records to the member. It polls until the wait context is done.
func (s *Source) fetch(ctx, wait context.Context, limit int) error {
	if len(s.polled) == 0 {
		if err := s.poll(wait, limit); err != nil {
			return err
		}
	}
	for ; len(s.polled) > 0; s.polled = slices.Delete(s.polled, 0, 1) {
		b := s.polled[0]
		if err := s.member.start(ctx, b); err != nil {
			return err
		}
		if b.partition.ownership.Err() != nil {
			continue
		}
		if err := s.checkPosition(b); err != nil {
			return err
		}
		s.member.rewind(b.partition, b.start)
		s.member.track(b.partition, s.deliveries(b))
	}
	return nil
}

func (s *Source) poll(ctx context.Context, limit int) error {
	fetches := s.config.Client.PollRecords(context.WithValue(ctx, ownPollKey{}, true), limit)
	s.polled = append(s.resets(fetches), s.batches(fetches)...)
	// Rebalances were blocked until here, so each record is tied to the assignment that fetched it.
	s.config.Client.AllowRebalance()
	return s.fetchError(ctx, fetches)
}

func (s *Source) batches(fetches kgo.Fetches) (batches []batch) {
	fetches.EachPartition(func(fetched kgo.FetchTopicPartition) {
		if len(fetched.Records) > 0 {
			p := s.member.partition(partitionID{fetched.Topic, fetched.Partition})
			start := kgo.EpochOffset{Epoch: fetched.Records[0].LeaderEpoch, Offset: fetched.Records[0].Offset}
			batches = append(batches, batch{p, start, fetched.FetchPartition})
		}
	})
	return batches
}

// Close commits the settled offsets and leaves the group. It does not close the client.
func (s *Source) Close(ctx context.Context) error {
	if s.member == nil {
		return nil
	}
	defer s.stopCommits()
	defer s.stopWatching()
	// Leaving the group revokes every partition, and the member.revoked callback then commits the
	// offsets.
	if err := s.config.Client.LeaveGroupContext(ctx); err != nil {
		return fmt.Errorf("kvkafka: leave the group (uncommitted records will be redelivered): %w", err)
	}
	return nil
}

// fetchError returns the first error that must stop Run, and logs those that franz-go retries.
func (s *Source) fetchError(ctx context.Context, fetches kgo.Fetches) error {
	for _, failure := range fetches.Errors() {
		err := failure.Err
		if failure.Topic != "" {
			err = fmt.Errorf("topic %q, partition %d: %w", failure.Topic, failure.Partition, err)
		}
		switch loss, truncated := errors.AsType[*kgo.ErrDataLoss](err); {
		// franz-go has already retried an unknown topic ID, and may have given up on the partition.
		case isFatal(err) && !s.member.grace.excuses(err, kerr.SaslAuthenticationFailed):
			return err
		case truncated:
			if err := s.reportTruncation(loss); err != nil {
				return err
			}
		case !errors.Is(err, ctx.Err()):
			s.logger.Warn("Kafka consumer error; continuing", "error", err)
		}
	}
	return nil
}
