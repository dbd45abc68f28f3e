package clients

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Progress counts the events of some period.
type Progress struct {
	Acks                        Acks
	NotApplied, Unknown         int // failed writes
	Joined                      int // clients that had their first successful write
	Connections, FailedDials    int
	Acquired, NotAcquired, Lost int // locks
	LastError                   string
}

// Add includes the events of another period or process.
func (p *Progress) Add(other Progress) {
	if len(other.Acks) > 0 {
		overlap := p.Acks.before(other.Acks[0])
		p.Acks = append(p.Acks, other.Acks...)
		slices.SortFunc(p.Acks[overlap:], time.Time.Compare)
	}
	p.NotApplied += other.NotApplied
	p.Unknown += other.Unknown
	p.Joined += other.Joined
	p.Connections += other.Connections
	p.FailedDials += other.FailedDials
	p.Acquired += other.Acquired
	p.NotAcquired += other.NotAcquired
	p.Lost += other.Lost
	p.LastError = cmp.Or(other.LastError, p.LastError)
}

// Acks holds the times at which writes succeeded, in order.
type Acks []time.Time

func (a Acks) before(t time.Time) int {
	n, _ := slices.BinarySearchFunc(a, t, time.Time.Compare)
	return n
}

// Rate returns the successful writes per second in a period.
func (a Acks) Rate(from time.Time, d time.Duration) float64 {
	return float64(a.before(from.Add(d))-a.before(from)) / d.Seconds()
}

// Recovery returns the time from a fault to the first successful write after which 90% of the
// offered rate held for the given time.
func (a Acks) Recovery(fault, now time.Time, offered float64, hold time.Duration) (time.Duration, bool) {
	for _, t := range a[a.before(fault):] {
		if now.Sub(t) < hold {
			break
		}
		if a.sustains(t, 0.9*offered, hold) {
			return t.Sub(fault), true
		}
	}
	return 0, false
}

// sustains reports whether the average since from never falls below the rate. A backlog succeeds in
// a burst, which could hide another outage, so the second half must also reach the rate.
func (a Acks) sustains(from time.Time, rate float64, hold time.Duration) bool {
	const step = 200 * time.Millisecond // the longest pause of a node with a CPU limit
	for d := step; d <= hold; d += step {
		if a.Rate(from, d) < rate {
			return false
		}
	}
	return a.Rate(from.Add(hold/2), hold/2) >= rate
}

// Account counts the writes of one client that were, or may have been, applied.
type Account struct{ Acknowledged, Unknown int64 }

// Ledger holds the account of each client's key.
type Ledger map[string]Account

// Balance fails if the keys' versions show a lost write, a repeated one, or a false outcome.
func (l Ledger) Balance(versions map[string]int64) error {
	for key, a := range l {
		if applied := versions[key]; applied < a.Acknowledged || applied > a.Acknowledged+a.Unknown {
			return fmt.Errorf("the ledger does not balance: %s has %d writes, but %d were acknowledged and %d unknown",
				key, applied, a.Acknowledged, a.Unknown)
		}
	}
	return nil
}
