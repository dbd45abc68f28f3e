package engine

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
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
// attempts failed. Only the goroutine that runs the round uses it.
type connector struct {
	driver *Driver
	hello  *kvoncev1.Hello
	// Whether any endpoint failed in each of these ways.
	wrongCluster, tlsMismatch, unreachable bool
	// followed reports that the client switched to a restored cluster, so the Hello message for
	// this round is out of date.
	followed bool
	// metCrowd reports that the client is new, and that its handshakes have waited in a queue.
	metCrowd bool
	// err is the error to report if the round finds no session.
	err error
}

// connect opens a session, preferably to the leader.
func (d *Driver) connect(ctx context.Context) (*session, error) {
	d.mu.Lock()
	d.engine.verifyCluster = false
	d.engine.dials++
	id, hello := d.engine.hello()
	addrs := d.engine.endpoints.round(time.Now())
	doubtful := d.engine.doubtfulAmong(addrs)
	d.mu.Unlock()

	round := &connector{driver: d, hello: hello, err: errors.New("no endpoint is reachable")}
	nodes := d.impatientWith(doubtful, d.searchSessions(addrs, id, hello))
	found := round.pick(ctx, nodes)
	if found != nil {
		if round.metCrowd {
			d.sessionConns.withdrawHandshakes()
		}
		return found, nil
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.roundFailed(round)
	return nil, round.err
}

// dialRound returns the number of the current round of connection attempts.
func (d *Driver) dialRound() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.dials
}

// doubtfulAmong returns the addresses that get only a short attempt in this round. If the client
// has needed forwarding before, those that it has learned but never reached are probably
// unreachable.
func (e *engine) doubtfulAmong(addrs []string) []string {
	if !e.forwarded || e.reconnects >= lastResortRounds {
		return nil
	}
	isProven := func(addr string) bool { return !e.endpoints.records[addr].unproven }
	return slices.DeleteFunc(slices.Clone(addrs), isProven)
}

// searchSessions returns a search that opens a session at each address.
func (d *Driver) searchSessions(addrs []string, id *identity, hello *kvoncev1.Hello) *search[dialResult] {
	return &search[dialResult]{
		untried: addrs, parallel: maxParallel, stagger: d.config.timing.stagger,
		try: func(ctx context.Context, addr string) (dialResult, error) {
			s, err := d.openSession(ctx, addr, id, hello)
			return dialResult{addr, s}, err
		},
		discard:     func(dialed dialResult) { dialed.session.discard() },
		withTimeout: d.config.timing.withHandshakeTimeout,
	}
}

// impatientWith shortens a search's attempts at some addresses. A firewall may silently drop them,
// and the next round cannot retry a load balancer until they have ended.
func (d *Driver) impatientWith(addrs []string, s *search[dialResult]) *search[dialResult] {
	try := s.try
	s.try = func(ctx context.Context, addr string) (dialResult, error) {
		if !slices.Contains(addrs, addr) {
			return try(ctx, addr)
		}
		ctx, cancel := d.config.timing.withHandshakeTimeout(ctx, d.config.timing.stagger)
		defer cancel()
		return try(ctx, addr)
	}
	return s
}

// hello returns the client's current identity and the handshake message for a new stream.
func (e *engine) hello() (*identity, *kvoncev1.Hello) {
	hello := &kvoncev1.Hello{Incarnation: e.clusterID}
	if e.id == nil || e.id.clusterLost {
		return nil, hello
	}
	hello.ClientId, hello.Secret = e.id.id, e.id.secret
	return e.id, hello
}

// roundFailed records a round of connection attempts that found no usable endpoint. It fails the
// waiting calls after maxFatalRounds consecutive rounds of permanent failures. An unreachable
// endpoint is not a permanent failure, because its node may come back.
func (e *engine) roundFailed(round *connector) {
	mayRecover := round.followed || round.unreachable
	misconfigured := round.tlsMismatch || round.wrongCluster
	if mayRecover || !misconfigured {
		e.fatalRounds = 0
		return
	}
	e.fatalRounds++
	if e.fatalRounds < maxFatalRounds {
		return
	}
	if round.tlsMismatch {
		e.failUnsent(consume.CodeUnavailable, "no connection: "+describeConnError(e.connErr.Error())+e.routeSuffix())
		return
	}
	// A client with a journal keeps its in-flight requests, so that its own cluster can resolve
	// them later.
	if e.recorder == nil {
		e.dropIdentity()
	}
	e.failUnsent(convert.Code(kvoncev1.Code_WRONG_CLUSTER),
		"all endpoints belong to another cluster; check the endpoints and the journal, if any")
}

// pick returns the first session whose node does not redirect to another node. It follows the first
// redirect, and falls back to the redirecting follower if the leader is unreachable, slow to
// accept the connection, or in another cluster.
func (cn *connector) pick(ctx context.Context, nodes *search[dialResult]) *session {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var follower *session
	for dialed, err := range nodes.results(ctx) {
		if follower != nil {
			err = cn.checkAgainst(follower, dialed, err)
		}
		cn.record(ctx, dialed.addr, err)
		if cn.followed {
			follower.discard()
			return nil
		}
		if err != nil {
			continue
		}
		cn.metCrowd = cn.metCrowd || cn.driver.detectCrowd(dialed.session)
		leader := cn.driver.redirect(dialed.session)
		switch {
		case leader == "":
			follower.discard()
			return dialed.session
		case follower == nil:
			follower = dialed.session
			nodes.untried = []string{leader}
			if follower.stream.forwards {
				stop := cn.driver.limitRedirect(leader, cancel)
				defer stop()
			}
		default:
			dialed.session.discard()
		}
	}
	return follower
}

// limitRedirect calls giveUp once the client has waited long enough for the leader, unless stop is
// called first.
func (d *Driver) limitRedirect(leader string, giveUp func()) (stop func()) {
	limit, release := d.config.timing.withHandshakeTimeout(context.Background(), d.config.timing.redirect)
	detach := context.AfterFunc(limit, func() {
		d.markFailed(leader)
		giveUp()
	})
	return func() {
		detach()
		release()
	}
}

// markFailed records that an address could not be used.
func (d *Driver) markFailed(addr string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.endpoints.markFailed(addr, time.Now())
}

// checkAgainst rejects a node that is not in the cluster of the follower that redirected the
// client. The handshake does not ensure that, because a new client accepts any cluster.
func (cn *connector) checkAgainst(follower *session, dialed dialResult, err error) error {
	if _, restored := errors.AsType[*successorError](err); restored {
		return errWrongCluster // The follower has a leader, so its cluster has not been replaced.
	}
	if err != nil || bytes.Equal(dialed.session.welcome.GetIncarnation(), follower.welcome.GetIncarnation()) {
		return err
	}
	dialed.session.discard()
	cn.driver.warnOfForeignAddress(dialed.addr)
	return errWrongCluster
}

// redirect returns the leader's address if the node is a follower and the leader may be tried.
func (d *Driver) redirect(s *session) string {
	addr := s.stream.redirect(s.welcome.GetLeader())
	d.mu.Lock()
	defer d.mu.Unlock()
	engine := d.engine
	if !engine.worthTrying(s.stream, addr, time.Now()) {
		return ""
	}
	accepted := engine.endpoints.suggest(addr, s.welcome.GetIncarnation())
	if !accepted {
		return ""
	}
	engine.endpoints.hint = "" // Clear the hint, because the caller tries this address immediately.
	return addr
}

// record updates the endpoint's history with the result of a connection attempt.
func (cn *connector) record(ctx context.Context, addr string, err error) {
	successor, restored := errors.AsType[*successorError](err)
	switch {
	case err == nil:
		cn.driver.markReachable(addr)
	case restored:
		cn.followed = true
		cn.driver.follow(addr, cn.hello, successor.welcome)
	case ctx.Err() == nil: // The node is not at fault if the round was cancelled.
		cn.driver.markFailed(addr)
		cn.driver.config.Log.Debug("connection attempt failed", "endpoint", addr, "err", err)
		cn.noteFailure(err)
	}
}

func (d *Driver) markReachable(addr string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.endpoints.markReachable(addr)
}

// follow switches to the restored cluster that the node at addr belongs to.
func (d *Driver) follow(addr string, from *kvoncev1.Hello, welcome *kvoncev1.Welcome) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.engine.follow(from, welcome)
	d.engine.endpoints.suggest(addr, welcome.GetIncarnation())
}

// noteFailure records how an attempt failed, for roundFailed and for the round's error.
func (cn *connector) noteFailure(err error) {
	switch {
	case errors.Is(err, errWrongCluster):
		cn.wrongCluster = true
	case isTLSMismatch(err):
		cn.tlsMismatch = true
	default:
		cn.unreachable = true
	}
	// Keep a wrong-cluster error, which is more informative than a connection failure.
	if !errors.Is(cn.err, errWrongCluster) {
		cn.err = err
	}
}
