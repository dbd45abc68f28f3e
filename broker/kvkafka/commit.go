package kvkafka

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

const commitFailed = "Kafka offset commit failed; records may be redelivered"

var errDisowned = errors.New("the partition moved to another member")

// start records in the group that this member runs the batch's partition, unless it has done so
// already. It retries until it succeeds or the partition is taken away. No record may be handed out
// earlier, because the next owner would not notice a crash.
func (m *member) start(ctx context.Context, b batch) error {
	var backoff adapter.Backoff
	for p := b.partition; !p.started && p.ownership.Err() == nil; {
		err := m.load(ctx, b)
		if err == nil {
			err = m.commit(ctx, []*partition{p}, (*partition).runningCheckpoint)
		}
		if p.started = err == nil; p.started {
			break
		}
		if ctx.Err() != nil || (isFatal(err) && !m.grace.excuses(err, kerr.SaslAuthenticationFailed, kerr.UnknownTopicID)) {
			return cmp.Or(ctx.Err(), err)
		}
		m.logger.Warn("cannot record the start of a Kafka partition; retrying",
			"topic", p.id.topic, "partition", p.id.number, "error", err)
		if err := backoff.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// load reads the previous owner's checkpoint, once.
func (m *member) load(ctx context.Context, b batch) error {
	p := b.partition
	if p.loaded { // only this goroutine writes the field
		return nil
	}
	topic := kmsg.OffsetFetchRequestGroupTopic{Topic: p.id.topic, Partitions: []int32{p.id.number}}
	commits, err := fetchCommits(ctx, m.kafka, groupOf(m.kafka), topic)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	p.inherit(parseCheckpoint(commits[p.id.number]), b, m.margin)
	return nil
}

// commitPeriodically replaces franz-go's background commits, which cannot carry metadata. It
// continues until the client is closed or stop is called.
func (m *member) commitPeriodically() (stop func()) {
	ctx, cancel := context.WithCancel(m.kafka.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		ticks := time.Tick(m.kafka.OptValue(kgo.AutoCommitInterval).(time.Duration))
		for early := m.commitSoon; ; {
			var err error
			select {
			case <-ticks:
				err = cmp.Or(m.commitRunning(ctx), m.renew(ctx))
			case <-early:
				err = m.commitRunning(ctx)
			case <-ctx.Done():
				return
			}
			// After a failure, it retries only on ticks and logs only once.
			if err == nil || errors.Is(err, errDisowned) {
				early = m.commitSoon
			} else if early != nil && ctx.Err() == nil {
				early = nil
				m.logger.Warn(commitFailed, "error", err)
			}
		}
	})
	return func() {
		cancel()
		loop.Wait()
	}
}

func (m *member) requestCommit() {
	select {
	case m.commitSoon <- struct{}{}:
	default:
	}
}

func (m *member) commitRunning(ctx context.Context) error {
	m.mu.Lock()
	owned := slices.Collect(maps.Values(m.partitions))
	m.mu.Unlock()
	return m.commit(ctx, owned, (*partition).runningCheckpoint)
}

func (m *member) lockCommits(ctx context.Context) (unlock func(), _ error) {
	select {
	case m.committing <- struct{}{}:
		return func() { <-m.committing }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// commit stores the checkpoints that have changed.
func (m *member) commit(ctx context.Context, partitions []*partition, state func(*partition) (checkpoint, bool)) error {
	unlock, err := m.lockCommits(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	changes, last := map[*partition]checkpoint{}, m.assignedCommits()
	m.mu.Lock()
	for _, p := range partitions {
		c, ok := state(p)
		if !ok {
			continue
		}
		m.undoForeignCommit(p, last[p.id])
		if c != p.committed {
			changes[p] = c
		}
	}
	m.mu.Unlock()
	if len(changes) == 0 {
		return nil
	}
	err = m.sendCheckpoints(ctx, changes)
	m.mu.Lock()
	defer m.mu.Unlock()
	for p, c := range changes {
		if err != nil {
			c = unknownCheckpoint // Kafka may have either checkpoint
		}
		p.committed = c
	}
	return err
}

func (m *member) sendCheckpoints(ctx context.Context, changes map[*partition]checkpoint) error {
	commits := map[partitionID]commit{}
	for p, c := range changes {
		commits[p.id] = commit{c.offset, c.metadata()}
	}
	return m.send(ctx, commits, func() bool {
		for p, c := range changes {
			if c.running && p.ownership.Err() != nil {
				return false
			}
		}
		return true
	})
}

// send commits offsets, unless owned reports at the last moment that a partition has moved.
func (m *member) send(ctx context.Context, commits map[partitionID]commit, owned func() bool) (result error) {
	offsets := map[string]map[int32]kgo.EpochOffset{}
	for id, c := range commits {
		if offsets[id.topic] == nil {
			offsets[id.topic] = map[int32]kgo.EpochOffset{}
		}
		offsets[id.topic][id.number] = c.offset
	}
	ctx = kgo.PreCommitFnContext(ctx, func(request *kmsg.OffsetCommitRequest) error {
		// The commit may have waited for a rebalance. Kafka would accept it from the new
		// generation, even for a partition that now has another owner.
		if !owned() {
			return errDisowned
		}
		for _, topic := range request.Topics {
			for i, p := range topic.Partitions {
				topic.Partitions[i].Metadata = new(commits[partitionID{topic.Topic, p.Partition}].metadata)
			}
		}
		return nil
	})
	type callback = func(*kgo.Client, *kmsg.OffsetCommitRequest, *kmsg.OffsetCommitResponse, error)
	m.kafka.CommitOffsetsSync(ctx, offsets,
		func(kafka *kgo.Client, request *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
			result = commitError(response, err)
			if notify, _ := kafka.OptValue(kgo.AutoCommitCallback).(callback); notify != nil && err != errDisowned {
				notify(kafka, request, response, err)
			}
		})
	return result
}
