package kvkafka

import (
	"cmp"
	"container/list"
	"context"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// revokeTimeout limits the final commit of a revoked partition, because the whole consumer group
// waits for that commit.
const revokeTimeout = 5 * time.Second

// member tracks the partitions that one client owns, and their unsettled records.
type member struct {
	source atomic.Pointer[Source] // nil until Open

	// These fields are set before the client joins the group.
	kafka         *kgo.Client
	logger        *slog.Logger
	limit         usage // Run's limits for unsettled records
	concurrency   int
	margin        int64 // see minMargin
	renewInterval time.Duration

	grace        grace                // used only by Receive
	unreachable  logthrottle.Throttle // by broker address
	interference logthrottle.Throttle

	committing chan struct{}             // a semaphore that keeps commits in order
	renewed    map[partitionID]time.Time // guarded by committing
	commitSoon chan struct{}             // requests a commit before the next periodic one

	mu         sync.Mutex
	partitions map[partitionID]*partition
	used       usage        // the records that Run has, including those of revoked partitions
	waiting    []*partition // the partitions with held records
	wake       func()       // interrupts the latest call of Receive
}

func newMember() *member {
	return &member{
		partitions: map[partitionID]*partition{}, wake: func() {},
		committing: make(chan struct{}, 1), commitSoon: make(chan struct{}, 1),
		renewed: map[partitionID]time.Time{}, renewInterval: renewInterval, grace: grace{period: gracePeriod},
	}
}

func (m *member) configure(kafka *kgo.Client, run consume.SourceConfig, logger *slog.Logger) {
	m.mu.Lock() // the client may be connecting to a broker
	defer m.mu.Unlock()
	m.kafka, m.logger, m.concurrency = kafka, logger, run.Concurrency
	m.limit = usage{cmp.Or(run.MaxPending, math.MaxInt), cmp.Or(run.MaxPendingBytes, math.MaxInt)}
	m.margin = int64(max(run.MaxPending, minMargin))
}

type partitionID struct {
	topic  string
	number int32
}

// partition holds the state of a partition during one assignment. Each new assignment creates a new
// value when its first record arrives.
type partition struct {
	id        partitionID
	ownership context.Context
	disown    context.CancelFunc
	started   bool // whether the group knows that this member runs it; used only by Receive

	// The remaining fields are guarded by member.mu.
	loaded    bool            // whether the previous owner's checkpoint has been read
	next      kgo.EpochOffset // the offset after the last record received
	mark      kgo.EpochOffset // the offset that is safe to commit
	handedOut int64           // the offset after the last record that Run has received
	suspect   int64           // earlier owners may have crashed on the records below this offset
	committed checkpoint      // this member's last commit
	highest   int64           // the highest offset that this member has inherited or tried to commit

	unsettled list.List   // of *delivery, in log order
	held      []*delivery // the newest unsettled records, which Run has not yet received
	used      usage       // the records that Run has
	paused    bool
	warned    time.Time // when a pause was last logged
}

// partition returns the state of an assigned partition. Rebalances must be blocked.
func (m *member) partition(id partitionID) *partition {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.partitions[id]
	if p == nil {
		p = &partition{id: id}
		p.ownership, p.disown = context.WithCancel(context.Background())
		m.partitions[id] = p
	}
	return p
}

// track registers received records, and holds them until handOut returns them.
func (m *member) track(p *partition, deliveries []*delivery) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.ownership.Err() != nil {
		return
	}
	for _, d := range deliveries {
		d.before = p.next
		p.next = kgo.EpochOffset{Epoch: d.record.LeaderEpoch, Offset: d.record.Offset + 1}
		if !d.skipped {
			d.element = p.unsettled.PushBack(d)
			p.held = append(p.held, d)
		}
	}
	p.advanceMark()
	if len(p.held) > 0 && !slices.Contains(m.waiting, p) {
		m.waiting = append(m.waiting, p)
	}
}

// finish records that Run has acknowledged or released a record.
func (m *member) finish(d *delivery, acknowledged bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if d.handedOut.IsZero() {
		return
	}
	p := d.partition
	d.handedOut, p.used, m.used = time.Time{}, p.used.minus(d.size), m.used.minus(d.size)
	if acknowledged {
		p.unsettled.Remove(d.element)
		p.advanceMark()
	}
	if slices.ContainsFunc(m.waiting, m.mayHandOut) {
		m.wake()
	}
}

// advanceMark moves the mark to the oldest unsettled record.
func (p *partition) advanceMark() {
	p.mark = p.next
	if oldest := p.unsettled.Front(); oldest != nil {
		p.mark = oldest.Value.(*delivery).before
	}
}

// rewind moves the mark back if franz-go now reads from an earlier position. Kafka may store new
// records at the offsets in between, which the next owner must not skip.
func (m *member) rewind(p *partition, to kgo.EpochOffset) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if to.Offset >= p.next.Offset {
		return
	}
	p.next = to
	for element := p.unsettled.Front(); element != nil; element = element.Next() {
		if d := element.Value.(*delivery); d.before.Offset > to.Offset {
			d.before = to
		}
	}
	p.advanceMark()
	m.requestCommit()
}

// revoked makes the final commit before partitions move to another member. It does not wait for
// running handlers: the next owner receives their records again, and the inbox deduplicates them.
func (m *member) revoked(ctx context.Context, kafka *kgo.Client, topics map[string][]int32) {
	if confirmProbe(ctx) || !m.serves(kafka) {
		return
	}
	revoked := m.disown(func(id partitionID) bool { return slices.Contains(topics[id.topic], id.number) })
	if len(revoked) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, revokeTimeout)
	defer cancel()
	if err := m.commit(ctx, revoked, (*partition).stoppedCheckpoint); err != nil {
		m.logger.Warn(commitFailed, "error", err)
	}
}

// lost handles a failed group session. It does not commit, because other members may already own
// the partitions.
func (m *member) lost(ctx context.Context, kafka *kgo.Client, _ map[string][]int32) {
	if !confirmProbe(ctx) && m.serves(kafka) {
		m.disown(func(partitionID) bool { return true })
	}
}

// disown ends the assignment of the selected partitions, and returns them.
func (m *member) disown(selects func(partitionID) bool) (disowned []*partition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, p := range m.partitions {
		if selects(id) {
			p.disown()
			p.held = nil
			m.resume(p) // franz-go would keep the partition paused in later assignments
			delete(m.partitions, id)
			disowned = append(disowned, p)
		}
	}
	m.dropIdle()
	m.wake()
	return disowned
}

// serves reports whether the kafka argument is the source's own client, rather than another client
// created from the same options. Handling the other client's rebalances would discard unsettled
// records without rewinding their partitions.
func (m *member) serves(kafka *kgo.Client) bool {
	source := m.source.Load()
	return source != nil && source.config.Client == kafka
}
