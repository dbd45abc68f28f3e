package client

import (
	"errors"
	"slices"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var errEphemeralTTL = errors.New("an ephemeral key cannot have a TTL; it lasts as long as its client (see WithTTL)")

const ephemeralWithJournal = "a client with a journal cannot write ephemeral keys, because its registration " +
	"outlives the process; use a second client without a journal"

type ephemeralOption struct{}

func (ephemeralOption) applyPut(p *putRequest) error { p.ephemeral = true; return nil }

// Ephemeral makes the cluster delete the key when this client closes or expires (see [WithTTL]), or
// when the cluster is restored. A later put replaces the key's ownership; increments and appends
// preserve it.
//
// When one of those events deletes the key, the Lifetime context in the put's result is cancelled
// with a cause that matches [ErrEphemeralLost]. The context is also cancelled if the cluster is
// unreachable for almost the client's whole TTL. The client then lets its registration expire, so
// that the key does not linger. Put the key again to get a new Lifetime. Lifetime is not cancelled
// when another write deletes or overwrites the key; use a watch to detect that.
//
// Ephemeral keys cannot be combined with [TTL], [WithJournal], [Client.Unregistered] or a message's
// transaction.
func Ephemeral() PutOption { return ephemeralOption{} }

// wroteEphemeral reports whether a command writes an ephemeral key. For a transaction, the
// succeeded argument selects the branch to check.
func wroteEphemeral(c *kvoncev1.Command, succeeded bool) bool {
	if !succeeded {
		return hasEphemeralOp(c.GetTxn().GetElseOps())
	}
	return c.GetPutEphemeral() != nil || hasEphemeralOp(c.GetTxn().GetThenOps())
}

func hasEphemeralOp(ops []*kvoncev1.Op) bool {
	return slices.ContainsFunc(ops, func(o *kvoncev1.Op) bool { return o.GetPutEphemeral() != nil || o.GetJoinLock() != nil })
}
