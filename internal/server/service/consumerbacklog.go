package service

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/health"
)

const (
	// abandonedAfter is how long an unfinished message counts as pending while no worker is
	// handling it. Some messages, such as a failed HTTP request or yesterday's cron job, are never
	// redelivered. They must not keep an alert firing for their whole retention period.
	abandonedAfter = time.Hour
)

// Backlog describes the unfinished messages of one consumer, or the totals for several consumers.
type Backlog struct {
	Consumer string
	// Failing counts the pending messages that have failed at least once.
	Pending, Failing, Uncertain, DeadLetters, Stopped uint64
	// Paused counts paused consumers.
	Paused uint64
	// LongestPending is the longest time that workers have spent on one of the pending messages.
	LongestPending time.Duration
}

func (b *Backlog) add(other Backlog) {
	b.Pending += other.Pending
	b.Failing += other.Failing
	b.Uncertain += other.Uncertain
	b.DeadLetters += other.DeadLetters
	b.Stopped += other.Stopped
	b.Paused += other.Paused
	b.LongestPending = max(b.LongestPending, other.LongestPending)
}

// byUrgency orders backlogs so that the consumers that need attention come first. It ignores
// short-lived work, which would otherwise change the set of consumers that the metrics name at
// every scrape.
func byUrgency(a, b Backlog) int {
	return cmp.Or(
		cmp.Compare(b.LongestPending.Truncate(time.Minute), a.LongestPending.Truncate(time.Minute)),
		cmp.Compare(b.Uncertain, a.Uncertain),
		cmp.Compare(b.Paused, a.Paused),
		cmp.Compare(b.Stopped, a.Stopped),
		cmp.Compare(b.DeadLetters, a.DeadLetters),
		cmp.Compare(a.Consumer, b.Consumer),
	)
}

// backlogCache holds the result of the last scan of the inbox.
type backlogCache struct {
	mu      sync.Mutex
	expires time.Time
	named   []Backlog
	others  Backlog
}

func (c *backlogCache) read(currentView func() *fsm.State) (named []Backlog, others Backlog) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if start := time.Now(); !start.Before(c.expires) {
		view := currentView()
		c.named, c.others = scanBacklogs(view.Inbox(), view.Time())
		c.expires = start.Add(health.ScanRestFactor * time.Since(start))
	}
	return c.named, c.others
}

// scanBacklogs returns the backlogs of the most urgent consumers, and the total backlog of all
// other consumers. It does not visit finished messages.
func scanBacklogs(box *inbox.Inbox, now uint64) (named []Backlog, others Backlog) {
	box.Consumers(consumerOf(nil), func(c *inbox.Consumer) bool {
		backlog := backlogOf(box, c.ConsumerKey, now)
		rank, _ := slices.BinarySearchFunc(named, backlog, byUrgency)
		named = slices.Insert(named, rank, backlog)
		if len(named) > maxNamedConsumers {
			others.add(named[maxNamedConsumers])
			named = named[:maxNamedConsumers]
		}
		return true
	})
	return named, others
}

func backlogOf(box *inbox.Inbox, consumer inbox.ConsumerKey, now uint64) Backlog {
	usage := box.ConsumerUsage(consumer)
	b := Backlog{Consumer: consumer.Name, Uncertain: usage.Uncertain, DeadLetters: usage.Letters, Stopped: usage.Stopped}
	if box.Paused(consumer) {
		b.Paused = 1
	}
	for _, state := range [...]inbox.State{inbox.InProgress, inbox.Released} {
		box.List(consumer, state, inbox.Place{}, func(r *inbox.Record) bool {
			if duration, pending := pendingFor(r, now); pending {
				b.add(Backlog{Pending: 1, Failing: min(r.Failures, 1), LongestPending: duration})
			}
			return true
		})
	}
	return b
}

// pendingFor returns the time from an unfinished message's first attempt to its latest activity.
func pendingFor(r *inbox.Record, now uint64) (duration time.Duration, pending bool) {
	lastActive := r.Since
	switch {
	case r.External: // The idempotency window of an external message elapses even if no worker retries the message.
		lastActive = now
	case r.State == inbox.InProgress:
		lastActive = min(now, r.Lease)
	}
	elapsed := func(from, to uint64) time.Duration { return time.Duration(to-min(from, to)) * time.Millisecond }
	return elapsed(r.Created, lastActive), elapsed(lastActive, now) < abandonedAfter
}
