package fake

import (
	"sync/atomic"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Granted returns an action that grants a lease. Both arguments are cluster times in milliseconds.
func Granted(now, until uint64) Action {
	return Action{Response: &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, ClusterTimeMs: now,
		Result: &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{Succeeded: true, Inbox: &kvoncev1.InboxResult{
			Status: kvoncev1.InboxResult_GRANTED, Fence: 7, UntilMs: until}}}}}
}

// MuteWrites is a script that never responds to writes. It applies them only if apply is set.
type MuteWrites struct{ Apply bool }

// Script is the script.
func (h MuteWrites) Script(_ *Node, r *kvoncev1.Request) Action {
	if IsWrite(r) {
		return Action{Apply: h.Apply, Mute: true}
	}
	return Serve
}

// Once returns a script that applies the action to the first matching request, and serves all
// others.
func Once(match func(*kvoncev1.Request) bool, a func() Action) Script {
	var done atomic.Bool
	return func(_ *Node, r *kvoncev1.Request) Action {
		if match(r) && done.CompareAndSwap(false, true) {
			return a()
		}
		return Serve
	}
}

// Writes returns a script that applies the action to every write, and serves all other requests.
func Writes(a func() Action) Script {
	return func(_ *Node, r *kvoncev1.Request) Action {
		if IsWrite(r) {
			return a()
		}
		return Serve
	}
}

// Always adapts a fixed action for Once and Writes.
func Always(a Action) func() Action { return func() Action { return a } }

// IsKeepalive matches keepalives.
func IsKeepalive(r *kvoncev1.Request) bool { return r.GetTouch() != nil }

// IsCancel matches cancellations.
func IsCancel(r *kvoncev1.Request) bool { return r.GetCancel() != nil }

// IsUnregistered matches unregistered writes.
func IsUnregistered(r *kvoncev1.Request) bool { return r.GetUnregistered() != nil }
