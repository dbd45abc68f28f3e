package client

import (
	"errors"
)

var errEphemeralTTL = errors.New("an ephemeral key cannot have a TTL; it lasts as long as its client (see WithTTL)")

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
