package inbox

import (
	"cmp"

	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/cow"
)

// pauseMark is a row of the pause table. The row allConsumers pauses every consumer. Any other row
// names an exception: a consumer that is paused while the others run, or that runs while the others
// are paused.
type pauseMark string

const allConsumers pauseMark = ""

// Append appends the canonical encoding of the mark.
func (m pauseMark) Append(b []byte) []byte { return canon.AppendBytes(b, m) }

func (m pauseMark) consumer() ConsumerKey { return ConsumerKey{ScopeUser, string(m)} }

func newPauses() cow.Table[pauseMark, pauseMark] {
	return cow.NewTable[pauseMark, pauseMark](KindPause, cmp.Less[pauseMark])
}

// Paused reports whether a consumer is paused. The consumer does not have to exist. Requests with
// an HTTP idempotency key are never paused, because those keys only deduplicate writes to the key
// space.
func (b *Inbox) Paused(k ConsumerKey) bool {
	return b.pauses.Len() > 0 && k.Scope == ScopeUser && b.AllPaused() != b.isPauseException(k)
}

// AllPaused reports whether all consumers are paused, except those that were resumed individually.
func (b *Inbox) AllPaused() bool {
	_, ok := b.pauses.Get(allConsumers)
	return ok
}

// PauseExceptions returns the number of consumers whose state differs from [Inbox.AllPaused].
func (b *Inbox) PauseExceptions() int {
	if b.AllPaused() {
		return b.pauses.Len() - 1
	}
	return b.pauses.Len()
}

func (b *Inbox) isPauseException(k ConsumerKey) bool {
	_, ok := b.pauses.Get(pauseMark(k.Name))
	return ok && k.Scope == ScopeUser
}

// SetAllPaused pauses or resumes every consumer, and removes all exceptions.
func (b *Inbox) SetAllPaused(paused bool) {
	previous := b.pauses
	b.pauses = newPauses()
	previous.Scan(func(m pauseMark) bool { b.dropConsumerIfUnused(m.consumer()); return true })
	if paused {
		b.pauses.Set(allConsumers, allConsumers)
	}
}

type pauseChange struct {
	target pauseMark
	paused bool
}

// pause evaluates Pause, Resume, PauseAll and ResumeAll calls. A consumer that is paused or resumed
// individually needs a consumer record, so that it appears in listings and counts against the
// consumer quota.
func (d *decider) pause() Decision {
	paused := d.call.Kind == Pause || d.call.Kind == PauseAll
	change := Change{pause: &pauseChange{pauseMark(d.call.Name), paused}}
	if d.call.Kind.namesConsumer() && paused != d.inbox.AllPaused() {
		if problem := d.ensureConsumer(&change); problem != nil {
			return reject(problem)
		}
	}
	return respond(Response{Status: Changed}).with(change)
}

func (b *Inbox) changePause(c pauseChange) {
	switch {
	case c.target == allConsumers:
		b.SetAllPaused(c.paused)
	case c.paused != b.AllPaused():
		b.pauses.Set(c.target, c.target)
	default:
		b.pauses.Delete(c.target)
		b.dropConsumerIfUnused(c.target.consumer())
	}
}
