package health

import (
	"math"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// Rates are averaged over a window within these bounds.
const (
	minRateWindow = time.Minute
	maxRateWindow = 10 * time.Minute
)

// inboxSize is the size of all or part of the inbox, in the units that the inbox quotas use.
type inboxSize struct{ records, bytes uint64 }

func sizeOf(u inbox.Usage) inboxSize { return inboxSize{u.Records, u.Bytes} }

func (s inboxSize) minus(part inboxSize) inboxSize {
	return inboxSize{s.records - min(s.records, part.records), s.bytes - min(s.bytes, part.bytes)}
}

// largestConsumers holds the highest record count and the highest byte count of any single
// consumer, and the names of those consumers.
type largestConsumers struct {
	inboxSize
	byRecords, byBytes        string
	memory, letters, entities holder
}

// holder is the consumer that uses most of a shared quota, and so reaches its share first.
type holder struct {
	name string
	used uint64
}

func (h *holder) consider(name string, used uint64) {
	if used > h.used {
		*h = holder{name, used}
	}
}

func (l *largestConsumers) consider(name string, size inboxSize) {
	if size.records > l.records {
		l.records, l.byRecords = size.records, name
	}
	if size.bytes > l.bytes {
		l.bytes, l.byBytes = size.bytes, name
	}
}

// inboxUsage is the subset of [inbox.Inbox] methods that are needed to compute a projection.
type inboxUsage interface {
	Consumer(inbox.ConsumerKey) (*inbox.Consumer, bool)
	ScopeUsage(inbox.Scope) inbox.Usage
	Usages(func(inbox.ConsumerKey, inbox.Usage) bool)
}

// eachConsumer calls f with the usage of each consumer. It skips HTTP idempotency keys, because the
// per-consumer quotas do not apply to them.
func eachConsumer(box inboxUsage, f func(name string, u inbox.Usage)) {
	box.Usages(func(k inbox.ConsumerKey, u inbox.Usage) bool {
		if k.Scope == inbox.ScopeUser {
			f(k.Name, u)
		}
		return true
	})
}

func findLargestConsumers(box inboxUsage) (largest largestConsumers) {
	eachConsumer(box, func(name string, u inbox.Usage) {
		largest.consider(name, sizeOf(u))
		largest.memory.consider(name, u.MemoryBytes)
		largest.letters.consider(name, u.Letters)
		largest.entities.consider(name, u.Entities)
	})
	return largest
}

// projection is the size at which the inbox will level off if messages keep finishing at the
// current rate.
type projection struct {
	total, http inboxSize
	largest     largestConsumers
}

// sampleTime is the time at which the inbox was sampled.
type sampleTime struct {
	wall      time.Time
	clusterMs uint64
	// restores counts the snapshots that have been loaded. Loading a snapshot resets the inbox's
	// cumulative sums.
	restores uint64
}

// since returns the time elapsed on whichever clock advanced more. Cluster time stops while the
// cluster is idle, and runs faster than the wall clock while a node catches up.
func (t sampleTime) since(earlier sampleTime) time.Duration {
	return max(t.wall.Sub(earlier.wall), time.Duration(t.clusterMs-earlier.clusterMs)*time.Millisecond)
}

// retentionSums holds the cumulative fields of [inbox.Usage].
type retentionSums struct{ records, bytes float64 }

func sumsOf(u inbox.Usage) retentionSums { return retentionSums{u.RecordTime, u.ByteTime} }

// growthSince returns the growth per millisecond.
func (s retentionSums) growthSince(before retentionSums, window time.Duration) inboxSize {
	if s.records < before.records { // A consumer's sums are reset when the consumer becomes empty.
		before = retentionSums{}
	}
	perMs := func(growth float64) uint64 {
		return uint64(min(max(0, math.Round(growth/float64(window.Milliseconds()))), 1<<62))
	}
	return inboxSize{perMs(s.records - before.records), perMs(s.bytes - before.bytes)}
}

// baseline is the start of an averaging window.
type baseline struct {
	at         sampleTime
	user, http retentionSums
	consumers  map[string]retentionSums
}

func newBaseline(box inboxUsage, at sampleTime) *baseline {
	b := &baseline{at: at, consumers: map[string]retentionSums{},
		user: sumsOf(box.ScopeUsage(inbox.ScopeUser)), http: sumsOf(box.ScopeUsage(inbox.ScopeHTTP))}
	eachConsumer(box, func(name string, u inbox.Usage) { b.consumers[name] = sumsOf(u) })
	return b
}

func (b *baseline) project(box inboxUsage, window time.Duration) (p projection) {
	user := sumsOf(box.ScopeUsage(inbox.ScopeUser)).growthSince(b.user, window)
	eachConsumer(box, func(name string, u inbox.Usage) {
		size := sumsOf(u).growthSince(b.consumers[name], window)
		if isOccasionalJob(box, name, size, window) {
			user = user.minus(size)
			return
		}
		p.largest.consider(name, size)
	})
	p.http = sumsOf(box.ScopeUsage(inbox.ScopeHTTP)).growthSince(b.http, window)
	p.total = inboxSize{user.records + p.http.records, user.bytes + p.http.bytes}
	return p
}

// isOccasionalJob reports whether a consumer's projected size rests on a few runs of a job.
func isOccasionalJob(box inboxUsage, name string, projected inboxSize, window time.Duration) bool {
	if projected.records == 0 {
		return false
	}
	c, ok := box.Consumer(inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: name})
	if !ok {
		return false
	}
	finished := float64(projected.records) * float64(window.Milliseconds()) / float64(c.Retention)
	return isSmallJobSample(c, finished)
}

// projector computes projections. It keeps at most two baselines, half a window apart, because each
// baseline has an entry for every consumer.
type projector struct{ baselines []*baseline }

// update returns the projection, which is zero until there is enough data.
func (p *projector) update(box inboxUsage, now sampleTime) projection {
	p.baselines = slices.DeleteFunc(p.baselines, func(b *baseline) bool {
		return b.at.restores != now.restores || now.clusterMs < b.at.clusterMs || now.since(b.at) >= maxRateWindow
	})
	if n := len(p.baselines); n == 0 || (n == 1 && now.since(p.baselines[0].at) >= maxRateWindow/2) {
		p.baselines = append(p.baselines, newBaseline(box, now))
	}
	oldest := p.baselines[0]
	if window := now.since(oldest.at); window >= minRateWindow {
		return oldest.project(box, window)
	}
	return projection{}
}
