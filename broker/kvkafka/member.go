package kvkafka

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// revokeTimeout limits the final commit of a partition, for which the whole group waits.
const revokeTimeout = 5 * time.Second

// member tracks the partitions that one client owns, and marks the offsets that are safe to commit.
// franz-go commits the marks in the background.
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
	// unsettled has one element per unsettled record, in log order. Each holds the value that next
	// had just before the record arrived. Offsets therefore need not be consecutive, and settled
	// records take no memory.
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

// settle removes a record, and advances the partition's mark if it was the oldest unsettled one.
func (m *member) settle(kafka *kgo.Client, at position) {
	m.mu.Lock() // held while marking, so that a late mark cannot reach a newer assignment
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

// revoked commits for the last time before partitions move. It does not wait for running handlers:
// the next owner receives their records again, and the inbox deduplicates them.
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

// lost handles a failed group session. Other members may own the partitions already, so it does not
// commit.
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

// serves reports whether kafka is the source's client. It is false for another client that was
// created from the same options. Handling that client's rebalances would discard unsettled records
// without rewinding their partitions.
func (m *member) serves(kafka *kgo.Client) bool {
	source := m.source.Load()
	return source != nil && source.config.Client == kafka
}
