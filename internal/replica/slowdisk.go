package replica

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

const (
	// A disk is slow if its log writes took slowWrite on average in slowSamples samples in a row. A
	// sample lasts sampleSteps steps, and counts only if a write has finished in it.
	slowWrite   = 200 * time.Millisecond
	slowSamples = 5
	sampleSteps = 10
	sampleStep  = 100 * time.Millisecond
	// slowDiskMemory is how long a measurement counts while nothing is written.
	slowDiskMemory = time.Minute
	// slowFactor is how many times longer a write must take than a follower's append, and than this
	// process's waits for a CPU, before the disk is blamed.
	slowFactor = 4
)

// SlowDisk describes this node's disk while it is slow. It is zero otherwise.
type SlowDisk struct {
	// Write is the mean duration of the latest log writes.
	Write time.Duration
	// Faster lists the followers that have consistently stored entries much faster.
	Faster []string
}

// SlowDisk returns the result of the latest sample.
func (r *Replica) SlowDisk() SlowDisk {
	if s := r.diskSpeed.result.Load(); s != nil {
		return *s
	}
	return SlowDisk{}
}

// diskSpeed compares this node's log writes with its followers' appends. It times both itself, so
// the comparison works with followers of any version.
type diskSpeed struct {
	mu     sync.Mutex
	timed  map[raft.ServerID]timing // since the last sample that counted
	result atomic.Pointer[SlowDisk]

	// Only the caller of sample uses these fields. The numbers count consecutive samples.
	sampled time.Time
	slow    int
	faster  map[raft.ServerID]int
}

type timing struct {
	total time.Duration
	count int
}

func (t timing) mean() time.Duration { return t.total / time.Duration(max(1, t.count)) }

func (d *diskSpeed) observe(id raft.ServerID, took time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timed == nil {
		d.timed = map[raft.ServerID]timing{}
	}
	t := d.timed[id]
	d.timed[id] = timing{t.total + took, t.count + 1}
}

// sample updates the result, and reports whether the sample counted. The starved argument is the
// longest wait for a CPU since the last one that did.
func (d *diskSpeed) sample(self raft.ServerID, starved time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timed[self].count == 0 && time.Since(d.sampled) < slowDiskMemory {
		return false
	}
	defer clear(d.timed)
	d.sampled = time.Now()
	write := d.timed[self].mean()
	if write < max(slowWrite, slowFactor*starved) {
		d.slow, d.faster = 0, nil
		d.result.Store(nil)
		return true
	}
	// A long write counts for each sample that it spans, but a single one is never enough.
	weight := min(max(1, int(write/(sampleSteps*sampleStep))), (slowSamples+1)/2)
	faster := d.fasterThan(write, weight)
	if d.slow += weight; d.slow >= slowSamples {
		d.result.Store(&SlowDisk{write, faster})
	}
	return true
}

// fasterThan adds a sample to the followers' counts, and returns those that are consistently
// faster. A follower without an append keeps its count, because its append of an entry often falls
// into an earlier sample than this node's write.
func (d *diskSpeed) fasterThan(write time.Duration, weight int) (ids []string) {
	if d.faster == nil {
		d.faster = map[raft.ServerID]int{}
	}
	for id, t := range d.timed {
		if d.faster[id] += weight; slowFactor*t.mean() > write {
			delete(d.faster, id)
		}
	}
	for id, samples := range d.faster {
		if samples >= slowSamples {
			ids = append(ids, string(id))
		}
	}
	return ids
}

// run takes samples until ctx is cancelled. A lack of CPU time also makes writes look
// slow, but unlike a slow disk it delays timers.
func (d *diskSpeed) run(ctx context.Context, self raft.ServerID) {
	var starved time.Duration
	for step, last := 1, time.Now(); ; step++ {
		select {
		case <-time.After(sampleStep):
		case <-ctx.Done():
			return
		}
		now := time.Now()
		starved, last = max(starved, now.Sub(last)-sampleStep), now
		if step%sampleSteps == 0 && d.sample(self, starved) {
			starved = 0
		}
	}
}

// timedAppends is a transport that measures how long followers take to store entries.
type timedAppends struct {
	raftguard.Inner
	speed *diskSpeed
}

// AppendEntries implements raft.Transport.
func (t timedAppends) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	start := time.Now()
	err := t.Inner.AppendEntries(id, target, req, resp)
	if err == nil && resp.Success && len(req.Entries) > 0 {
		t.speed.observe(id, time.Since(start))
	}
	return err
}

// timedVotes measures the disk during elections, when no entries are written.
type timedVotes struct {
	raft.StableStore
	self  raft.ServerID
	speed *diskSpeed
}

// Set implements raft.StableStore.
func (t timedVotes) Set(key, v []byte) error {
	defer t.observe(time.Now())
	return t.StableStore.Set(key, v)
}

// SetUint64 implements raft.StableStore.
func (t timedVotes) SetUint64(key []byte, v uint64) error {
	defer t.observe(time.Now())
	return t.StableStore.SetUint64(key, v)
}

// observe halves the duration, because the store syncs twice per write.
func (t timedVotes) observe(start time.Time) { t.speed.observe(t.self, time.Since(start)/2) }
