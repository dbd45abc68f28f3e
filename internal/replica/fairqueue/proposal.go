// Package fairqueue chooses the proposals of the leader's next log entry. It performs no I/O.
//
// Each caller's proposals wait in order in a lane (lane.go). The [Queue] lets the lanes take turns
// (queue.go), and gives them equal shares of the estimated work (cost.go). While a voter is behind,
// it also delays bulk work (pacelimit.go).
package fairqueue

import (
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/registry"
)

// Proposal is an item to append to the log, together with the waiter for its result. It holds a
// Keepalive, a registered client's Request, or another Item. A proposal that has none of these is
// a feature level upgrade or a tick.
type Proposal struct {
	// Caller determines the proposal's place in the queue. A keepalive needs none.
	Caller    Caller
	Keepalive *fsm.Keepalive
	// Client and Verifier identify the client that sent Request.
	Client   uint64
	Verifier registry.Verifier
	Request  *fsm.Request
	Item     *fsm.Item
	NewLevel uint64 // feature level to upgrade to, or 0
	Internal bool   // whether the leader itself is the caller
	// MayWait permits the leader to delay the proposal while a voter is behind.
	MayWait bool
	// Trace is the caller's encoded trace context, or nil; see package tracecontext.
	Trace []byte
	// Size is the approximate number of bytes that the proposal adds to an entry.
	Size int
	// Messages is the number of messages in a batch command, each of which counts as a request toward
	// the limit of an entry. It is 0 for other proposals.
	Messages int
	// Cost is the result of CostOf for a proposal that has a command.
	Cost time.Duration
	// Lease is the result of LeaseOf for a proposal that has a command.
	Lease time.Duration
	// Waiter receives the result. It must not be nil.
	Waiter Waiter
}

// Waiter is the party that waits for the result of a proposal. Its methods must not block.
type Waiter interface {
	// Recheck is called just before the proposal enters the log, and its error rejects the
	// proposal. Other callers may have overtaken the proposal and changed what admitted it.
	Recheck() error
	// Reply is called exactly once, with the state machine's result or an error of package replica.
	// For an upgrade or a tick it is called only on rejection.
	Reply(fsm.Result, error)
}

// Caller identifies the sender of a proposal. One caller's proposals enter the log in order, except
// that keepalives may overtake the others.
type Caller struct {
	// Client is 0 for an unregistered caller. Secret is the hash of the client's secret, which keeps
	// others from queueing work in the client's name.
	Client uint64
	Secret registry.Verifier
	// Session distinguishes unregistered callers that share a connection. It may be 0.
	Session uint64
	Address string
	User    string // only for the log; empty for an anonymous caller
}
