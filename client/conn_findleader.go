package client

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// maxParallel limits the number of concurrent connection attempts.
	maxParallel = 3
	// lastResortRounds is the number of rounds without progress after which a client that has been
	// forwarded waits for unproven addresses as long as for others.
	lastResortRounds = 10
)

// dialResult is the result of one connection attempt. Its session is nil if the attempt failed.
type dialResult struct {
	addr    string
	session *session
}

// connector picks a session from one round of connection attempts, and records why the other
// attempts failed.
type connector struct {
	c     *Client
	hello *kvoncev1.Hello
	// Whether any endpoint failed in each of these ways.
	wrongCluster, tlsMismatch, unreachable bool
	// followed reports that the client switched to a restored cluster, so the Hello message for
	// this round is out of date.
	followed bool
	err      error
}

// connect opens a session, preferably to the leader.
func (c *Client) connect(ctx context.Context) (*session, error) {
	c.mu.Lock()
	c.engine.verifyCluster = false
	c.engine.dials++
	id, hello := c.engine.hello()
	addrs := c.engine.endpoints.round(time.Now())
	var doubtful []string
	if c.engine.forwarded && c.engine.reconnects < lastResortRounds {
		doubtful = slices.DeleteFunc(slices.Clone(addrs), func(addr string) bool { return !c.engine.endpoints.records[addr].unproven })
	}
	c.mu.Unlock()
	k := &connector{c: c, hello: hello, err: errors.New("no endpoint is reachable")}
	if found := k.pick(ctx, c.impatientWith(doubtful, c.searchSessions(addrs, id, hello))); found != nil {
		return found, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.engine.roundFailed(k)
	return nil, k.err
}

// searchSessions returns a search that opens a session at each address.
func (c *Client) searchSessions(addrs []string, id *identity, hello *kvoncev1.Hello) *search[dialResult] {
	return &search[dialResult]{
		untried: addrs, parallel: maxParallel, stagger: c.config.timing.stagger,
		try: func(ctx context.Context, addr string) (dialResult, error) {
			s, err := c.openSession(ctx, addr, id, hello)
			return dialResult{addr, s}, err
		},
		discard: func(d dialResult) { d.session.discard() },
	}
}

// impatientWith shortens a search's attempts at some addresses. A firewall may silently drop them, and
// the next round cannot retry a load balancer until they have ended.
func (c *Client) impatientWith(addrs []string, s *search[dialResult]) *search[dialResult] {
	try := s.try
	s.try = func(ctx context.Context, addr string) (dialResult, error) {
		if !slices.Contains(addrs, addr) {
			return try(ctx, addr)
		}
		ctx, cancel := context.WithTimeout(ctx, c.config.timing.stagger)
		defer cancel()
		return try(ctx, addr)
	}
	return s
}

// hello returns the client's current identity and the handshake message for a new stream.
func (e *engine) hello() (*identity, *kvoncev1.Hello) {
	h := &kvoncev1.Hello{Incarnation: e.incarnation}
	if e.id == nil || e.id.clusterLost {
		return nil, h
	}
	h.ClientId, h.Secret = e.id.id, e.id.secret
	return e.id, h
}

// roundFailed records a round of connection attempts that found no usable endpoint. It fails the
// waiting calls after maxFatalRounds consecutive rounds of permanent failures. An unreachable
// endpoint is not a permanent failure, because its node may come back.
func (e *engine) roundFailed(k *connector) {
	if k.followed || k.unreachable || !k.tlsMismatch && !k.wrongCluster {
		e.fatalRounds = 0
		return
	}
	if e.fatalRounds++; e.fatalRounds < maxFatalRounds {
		return
	}
	if k.tlsMismatch {
		e.failUnsent(CodeUnavailable, "no connection: "+describeConnError(e.connErr.Error()))
		return
	}
	// A client with a journal keeps its in-flight requests, so that its own cluster can resolve
	// them later.
	if e.recorder == nil {
		e.dropIdentity()
	}
	e.failUnsent(wireCode(kvoncev1.Code_WRONG_CLUSTER), "all endpoints belong to another cluster; check the endpoints and the journal, if any")
}

// pick returns the first session whose node does not redirect to another node. It follows the first
// redirect, and falls back to the redirecting follower if the leader is unreachable, slow to
// accept the connection, or in another cluster.
func (k *connector) pick(ctx context.Context, s *search[dialResult]) *session {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var follower *session
	for d, err := range s.results(ctx) {
		if follower != nil {
			err = k.checkAgainst(follower, d, err)
		}
		if k.record(ctx, d.addr, err); k.followed {
			follower.discard()
			return nil
		}
		if err != nil {
			continue
		}
		switch leader := k.redirect(d.session); {
		case leader == "":
			follower.discard()
			return d.session
		case follower == nil:
			follower, s.untried = d.session, []string{leader}
			if follower.stream.forwards {
				giveUp := time.AfterFunc(k.c.config.timing.redirect, func() { k.c.markFailed(leader); cancel() })
				defer giveUp.Stop()
			}
		default:
			d.session.discard()
		}
	}
	return follower
}

// markFailed records that an address could not be used.
func (c *Client) markFailed(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.engine.endpoints.markFailed(addr, time.Now())
}

// checkAgainst rejects a node that is not in the cluster of the follower that sent the client on.
// The handshake does not ensure that, because a new client accepts any cluster.
func (k *connector) checkAgainst(follower *session, d dialResult, err error) error {
	if _, restored := errors.AsType[*successorError](err); restored {
		return errWrongCluster // The follower has a leader, so this is a copy.
	}
	if err != nil || bytes.Equal(d.session.welcome.GetIncarnation(), follower.welcome.GetIncarnation()) {
		return err
	}
	d.session.discard()
	k.c.mu.Lock()
	defer k.c.mu.Unlock()
	k.c.engine.warnOfForeignAddress(d.addr)
	return errWrongCluster
}

// redirect returns the leader's address if the node is a follower and the leader may be tried.
func (k *connector) redirect(x *session) string {
	addr := x.stream.redirect(x.welcome.GetLeader())
	k.c.mu.Lock()
	defer k.c.mu.Unlock()
	e := k.c.engine.endpoints
	if !k.c.engine.worthTrying(x.stream, addr, time.Now()) || !e.suggest(addr, x.welcome.GetIncarnation()) {
		return ""
	}
	e.hint = "" // Clear the hint, because the caller tries this address immediately.
	return addr
}

// record updates the endpoint's history with the result of a connection attempt.
func (k *connector) record(ctx context.Context, addr string, err error) {
	next, follow := errors.AsType[*successorError](err)
	k.c.mu.Lock()
	defer k.c.mu.Unlock()
	switch e := k.c.engine; {
	case err == nil:
		e.endpoints.markReachable(addr)
	case follow:
		k.followed = true
		e.follow(k.hello, next.welcome)
		e.endpoints.suggest(addr, next.welcome.GetIncarnation())
	case ctx.Err() == nil:
		e.endpoints.markFailed(addr, time.Now())
		e.config.log.Debug("connection attempt failed", "endpoint", addr, "err", err)
		switch {
		case errors.Is(err, errWrongCluster):
			k.wrongCluster = true
		case isTLSMismatch(err):
			k.tlsMismatch = true
		default:
			k.unreachable = true
		}
		// Keep a wrong-cluster error, which is more informative than a connection failure.
		if !errors.Is(k.err, errWrongCluster) {
			k.err = err
		}
	}
}
