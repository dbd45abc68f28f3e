package engine

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// close fails all unsent calls, except the releases of disowned grants, and makes the engine reject
// new ones.
func (e *engine) close() {
	e.closing = true
	e.eager = false
	releases := e.takeUnsentReleases()
	e.failUnsent(codeClosed, "")
	for _, release := range releases {
		release.enqueue(&e.writes)
	}
	e.updateLifecycle()
}

// failUnsent fails all calls that have not been sent yet.
func (e *engine) failUnsent(code Code, message string) {
	for _, queue := range []*sendQueue{&e.writes, &e.others} {
		for queue.Len() > 0 {
			c := callAt(queue.Front())
			e.finish(c, nil, c.fail(code, NotApplied, message), 0)
		}
	}
}

// deregister fails all unfinished calls, and queues a close request if the client has a
// registration that should be closed.
func (e *engine) deregister() (closeCall *call, unresolved *UnresolvedWrites) {
	e.deregistering = true
	e.failUnsent(codeClosed, "") // The unsent calls here are releases of grants that arrived late.
	// A client with a journal stays registered while writes are unresolved, so that the next
	// process can determine their outcomes.
	hasUnresolved := e.id != nil && (e.id.resumed || e.id.window.unresolved > 0)
	stayRegistered := e.recorder != nil && (e.stopped != nil || hasUnresolved)
	if id := e.id; id != nil && !id.ended && !stayRegistered {
		closeCall = newCall(kindClose, "close")
		// Setting the Unresolved field makes the cluster keep a tombstone. A client with a journal
		// always sets the field, because the tombstone is also needed to detect an outdated copy of
		// the journal.
		needsTombstone := id.window.unresolved > 0 || e.recorder != nil
		closeCall.closeRequest = &kvoncev1.Close{FirstOutstanding: id.window.first, Unresolved: needsTombstone}
	}
	if n := e.endCalls(); n > 0 {
		unresolved = &UnresolvedWrites{Unknown: n}
		if e.id != nil {
			unresolved.ClientID = e.id.id
		}
	}
	if closeCall != nil {
		e.otherRetries.add(closeCall, time.Time{})
	}
	return closeCall, unresolved
}

// endCalls fails all unfinished calls and returns how many of them have an unknown outcome.
func (e *engine) endCalls() (unknown int) {
	for _, c := range e.openCalls() {
		switch {
		case c.finished:
		case c.kind == kindRead || c.attempts.noEffect():
			e.finish(c, nil, c.fail(codeClosed, NotApplied, ""), 0)
		default:
			unknown++
			e.finish(c, nil, c.fail(codeClosed, Unknown, "the client was closed before the outcome was known"), keepResponse)
		}
	}
	return unknown
}

// openCalls returns the application's calls that have been sent and have not finished.
func (e *engine) openCalls() []*call {
	open := slices.Concat(e.writeRetries.calls, e.otherRetries.calls)
	for s := range e.streams {
		for _, f := range s.pending {
			if f.call != nil {
				open = append(open, f.call)
			}
		}
	}
	return slices.DeleteFunc(open, func(c *call) bool { return c.finished || c.kind == kindRegister || c.kind == kindClose })
}
