package kvkafka

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// revokeTimeout limits the final commit of a revoked partition, because the whole consumer group
// waits for that commit.
const revokeTimeout = 5 * time.Second

// member tracks the partitions that one client owns, and marks the offsets that are safe to commit.
// franz-go commits the marked offsets in the background.
type member struct {
	source atomic.Pointer[Source] // nil until Open

	mu         sync.Mutex
	partitions map[partitionID]*partition
}

type partitionID struct {
	topic  string
	number int32
}

// partition holds the state of a partition during one assignment. Each new assignment creates a new
// value.
type partition struct {
	id        partitionID
	ownership context.Context
	disown    context.CancelFunc
	// next is the offset after the last record received.
	next kgo.EpochOffset
	// unsettled has one element per unsettled record, in log order. Each element holds the value
	// that partition.next had just before the record arrived. Offsets therefore need not be
	// consecutive, and settled records take no memory.
	unsettled list.List
}

// position is a record's place among the unsettled records of its partition.
type position struct {
	partition *partition
	element   *list.Element
}

// track registers a received record. Rebalances must be blocked.
func (m *member) track(record *kgo.Record) position {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := partitionID{record.Topic, record.Partition}
	p := m.partitions[id]
	if p == nil {
		p = &partition{id: id}
		p.ownership, p.disown = context.WithCancel(context.Background())
		m.partitions[id] = p
	}
	element := p.unsettled.PushBack(p.next)
	p.next = kgo.EpochOffset{Epoch: record.LeaderEpoch, Offset: record.Offset + 1}
	return position{p, element}
}

// settle removes a record. If it was the oldest unsettled record, settle also advances the
// partition's marked offset.
func (m *member) settle(kafka *kgo.Client, at position) {
	m.mu.Lock() // Hold the lock while marking the offset, so that a late mark cannot affect a newer assignment.
	defer m.mu.Unlock()
	p := at.partition
	wasOldest := p.unsettled.Front() == at.element
	p.unsettled.Remove(at.element)
	if !wasOldest || p.ownership.Err() != nil {
		return
	}
	mark := p.next
	if oldest := p.unsettled.Front(); oldest != nil {
		mark = oldest.Value.(kgo.EpochOffset)
	}
	kafka.MarkCommitOffsets(map[string]map[int32]kgo.EpochOffset{p.id.topic: {p.id.number: mark}})
}

// revoked makes the final commit before partitions move to another member. It does not wait for
// running handlers: the next owner receives their records again, and the inbox deduplicates them.
func (m *member) revoked(ctx context.Context, kafka *kgo.Client, topics map[string][]int32) {
	if confirmProbe(ctx) || !m.serves(kafka) {
		return
	}
	m.mu.Lock()
	for topic, numbers := range topics {
		for _, number := range numbers {
			m.disownLocked(partitionID{topic, number})
		}
	}
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()
	if err := kafka.CommitMarkedOffsets(ctx); err != nil {
		m.source.Load().logger.Warn("Kafka offset commit failed; records may be redelivered", "error", err)
	}
}

// lost handles a failed group session. It does not commit, because other members may already own
// the partitions.
func (m *member) lost(ctx context.Context, kafka *kgo.Client, _ map[string][]int32) {
	if confirmProbe(ctx) || !m.serves(kafka) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.partitions {
		m.disownLocked(id)
	}
}

func (m *member) disownLocked(id partitionID) {
	if p := m.partitions[id]; p != nil {
		p.disown()
		delete(m.partitions, id)
	}
}

// serves reports whether the kafka argument is the source's own client, rather than another client
// created from the same options. Handling the other client's rebalances would discard unsettled
// records without rewinding their partitions.
func (m *member) serves(kafka *kgo.Client) bool {
	source := m.source.Load()
	return source != nil && source.config.Client == kafka
}
