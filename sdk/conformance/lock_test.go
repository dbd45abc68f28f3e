//go:build unix

package conformance

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/url"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	kvonce "github.com/kvonce/kvonce/client"
)

var (
	lockHeld = failure{Code: "LOCK_HELD", Outcome: "not_applied"}
	lockLost = failure{Code: "LOCK_LOST", Outcome: "not_applied"}
	shortTTL = object{"ttl_ms": shortLease.Milliseconds()}
)

// lock is a lock that a session holds or waits for.
type lock struct {
	*client
	acquisition *call
}

type holder struct {
	Key   string `json:"key"`
	Token uint64 `json:"token,string"`
}

// lock starts to acquire a lock. By default, its TTL outlasts any stall of the machine.
func (c *client) lock(name string, options ...object) lock {
	l, acquisition := c.create("lock", object{"name": name, "ttl_ms": kvonce.MaxLockTTL.Milliseconds()}.with(options...))
	return lock{l, acquisition}
}

func (l lock) held() holder { return resultOf[holder](l.acquisition) }

func (l lock) unlock() *call { return l.send("unlock") }

// incrementUnder increments a counter in a transaction that checks a lock.
func (c *client) incrementUnder(h holder, key string) *call {
	return c.send("txn", object{"then": []object{{"check_lock": object{"key": h.Key}}, {"increment": object{"key": key}}}})
}

// proxiedWithoutWatches is like proxied, for a client with locks. The proxy cannot pass a stream.
func (e *env) proxiedWithoutWatches() (*client, *proxy) {
	c, p := e.proxied()
	p.always("/v1/watch", hang)
	return c, p
}

func (e *env) awaitQueue(name string, length int) {
	eventually(e.T, fmt.Sprintf("the queue has %d keys", length), func() bool {
		var page struct{ Keys []object }
		e.cluster.getJSON(e.T, "/v1/kv?prefix="+url.QueryEscape(name+"#0"), &page)
		return len(page.Keys) == length
	})
}

func (c *cluster) goClient(t *testing.T) *kvonce.Client {
	var addresses []string
	for _, n := range c.members {
		addresses = append(addresses, n.ClientAddress())
	}
	opened, err := kvonce.Open(bounded(t), kvonce.WithEndpoints(addresses...), kvonce.WithTLS(&tls.Config{RootCAs: c.roots}),
		kvonce.WithToken(c.tokens["app"]), kvonce.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, opened.Close(bounded(t))) })
	return opened
}

func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	t.Cleanup(cancel)
	return ctx
}

func (e *env) lockInGo(name string) *kvonce.Lock {
	l, err := e.cluster.goClient(e.T).Lock(bounded(e.T), name, kvonce.LockTTL(kvonce.MaxLockTTL))
	require.NoError(e, err)
	return l
}

func testLockQueue(e *env) {
	c, p := e.proxiedWithoutWatches()
	s, name, key := c.session(), e.key("é lock"), e.key("counter")
	for i := range pageKeys + 1 { // keys that share the prefix are not in the queue
		e.put(fmt.Sprintf("%s#-%d", name, i), "").succeeds()
	}
	first := s.lock(name, object{"value": "10.0.0.7"})
	require.Equal(e, "10.0.0.7", e.value(first.held().Key))
	s.lock(name, object{"wait_ms": 0}).acquisition.failsWith(lockHeld)
	s.lock(name, object{"wait_ms": 50}).acquisition.failsWith(lockHeld)
	e.awaitQueue(name, 1)

	quitter := e.session()
	var waiters []lock
	for i, session := range []*client{e.session(), quitter, e.session()} {
		waiters = append(waiters, session.lock(name))
		e.awaitQueue(name, 2+i)
	}
	quitter.send("close").succeeds()
	waiters[1].acquisition.failsWith(lockLost)

	previous := first
	for i, next := range []lock{waiters[0], waiters[2]} {
		previous.increment(key).returns(strconv.Itoa(2*i + 1))
		e.incrementUnder(previous.held(), key).succeeds()
		require.False(e, next.acquisition.finished())
		previous.unlock().succeeds()
		require.Greater(e, next.held().Token, previous.held().Token)
		previous.increment(key).failsWith(lockLost)
		require.Equal(e, "LOCK_LOST", e.incrementUnder(previous.held(), key).fails().Code)
		previous = next
	}
	// A failed check of another lock is not the loss of this one.
	previous.incrementUnder(first.held(), key).failsWith(lockLost)
	previous.compareAndSwap(key, "0", "1").returns(false)
	previous.unlock().succeeds()
	previous.unlock().succeeds()
	e.awaitQueue(name, 0)
	require.Equal(e, "4", e.value(key))
	require.Len(e, distinct("client_id", p.received(txnRoute)), 2, "locks have their own registration")
}

func testForcedRelease(e *env) {
	each(e, map[string]bool{"watched": false, "found by a write": true}, func(e *env, blind bool) {
		c := e.client
		if blind {
			c, _ = e.proxiedWithoutWatches()
		}
		l, key := c.session().lock(e.key("lock")), e.key("counter")
		e.send("delete", object{"key": l.held().Key}).succeeds()
		if blind {
			l.increment(key).failsWith(lockLost)
			l.send("check").failsWith(lockLost)
		}
		l.send("wait_lost").succeeds()
		l.unlock().failsWith(lockLost)
		require.Equal(e, missing, e.value(key))
	})
}

func testCancelledLock(e *env) {
	s, name := e.session(), e.key("lock")
	first := s.lock(name)
	first.held()
	waiter := s.lock(name)
	e.awaitQueue(name, 2)
	waiter.acquisition.cancel()
	waiter.acquisition.failsWith(failure{Kind: "cancelled"})
	e.awaitQueue(name, 1)
	first.unlock().succeeds()
}

// A key whose creation was never reported would block the lock for as long as the session lives.
func testUnansweredJoin(e *env) {
	e, p, join := timeOutAfter(e, 1, txnRoute, func(e *env, c *client, p *proxy) *call {
		p.always(txnRoute, withholdResponse)
		return c.session().lock(e.key("lock")).acquisition
	})
	join.failsWith(failure{Outcome: "not_applied"})
	e.awaitQueue(e.key("lock"), 1)
	p.heal()
	e.awaitQueue(e.key("lock"), 0)
	require.Greater(e, len(distinct("sequence", p.received(txnRoute))), 1, "the key is deleted, not left to expire")
}

func testHolderCutOff(e *env) {
	c, p := e.proxiedWithoutWatches()
	s, name := c.session(shortTTL), e.key("lock")
	lifetime, l := s.putEphemeral(e.key("member")), s.lock(name, shortTTL)
	l.held()
	loss := l.send("wait_lost")
	time.Sleep(shortLease) // only renewals keep them for this long
	lifetime.send("check").succeeds()
	l.send("check").succeeds()

	p.always(anyRoute, hang)
	e.lockInGo(name)
	l.send("check").failsWith(lockLost)
	loss.succeeds()
	eventually(e.T, "the ephemeral key expires", func() bool { return e.value(e.key("member")) == missing })
	lifetime.send("check").failsWith(ephemeralLost)
}

func testPausedHolder(e *env) {
	worker := startDriver(e.T, e.driver.sdk, e.cluster.caFile())
	p := startProxy(e.T, e.cluster, e.cluster.certs)
	p.always("/v1/watch", hang)
	c := connect(e.T, worker, e.cluster, object{"endpoints": []string{p.url}})
	c.warmUp()
	s, name, key := c.session(), e.key("lock"), e.key("counter")
	l := s.lock(name, shortTTL)
	old := l.held()
	l.increment(key).returns("1")

	// This write has passed the holder's own check, and arrives after the lock has moved on.
	arrive := make(chan struct{})
	p.always(txnRoute, holdUntil(arrive))
	late := l.increment(key)
	eventually(e.T, "the write is sent", func() bool { return p.last(txnRoute).parameter("sequence") == "2" })
	worker.pause(e.T)
	require.Greater(e, e.lockInGo(name).Token(), old.Token)

	// The holder must know of the loss without hearing from the cluster.
	p.always(anyRoute, holdUntil(arrive))
	check := l.send("check")
	worker.resume(e.T)
	check.failsWith(lockLost)
	close(arrive)
	late.failsWith(lockLost)
	l.unlock().failsWith(lockLost)
	s.increment(key).returns("2")
}

// testContention makes Go and every SDK update a counter that only the lock protects.
func testContention(t *testing.T, c *cluster, drivers []*driver) {
	const name, key, rounds = "contended", "contended/counter", 10
	var mu sync.Mutex
	tokens := make([]uint64, rounds*(len(drivers)+1))
	// update returns the counter's next value, and records which token wrote it.
	update := func(t *testing.T, token uint64) string {
		value, _ := strconv.Atoi(c.value(t, key)) // a missing key counts as 0
		mu.Lock()
		defer mu.Unlock()
		tokens[value] = token
		return strconv.Itoa(value + 1)
	}
	contenders := map[string]func(*testing.T){"go": func(t *testing.T) {
		for opened, i := c.goClient(t), 0; i < rounds; i++ {
			l, err := opened.Lock(bounded(t), name, kvonce.LockTTL(kvonce.MaxLockTTL))
			require.NoError(t, err)
			_, err = l.Put(bounded(t), key, []byte(update(t, l.Token())))
			require.NoError(t, err)
			require.NoError(t, l.Unlock(bounded(t)))
		}
	}}
	for _, d := range drivers {
		contenders[d.name] = func(t *testing.T) {
			for s, i := connect(t, d, c).session(), 0; i < rounds; i++ {
				l := s.lock(name)
				l.put(key, update(t, l.held().Token)).succeeds()
				l.unlock().succeeds()
			}
		}
	}
	// All of them are in the queue before the first one starts.
	e := newEnv(t, c, drivers[0])
	gate := e.session().lock(name)
	gate.held()
	contenders["gate"] = func(t *testing.T) {
		newEnv(t, c, drivers[0]).awaitQueue(name, len(drivers)+2)
		require.NoError(t, gate.unlock().decode(new(any)))
	}
	runConcurrently(t, contenders, func(t *testing.T, contend func(*testing.T)) { contend(t) })
	require.Equal(t, strconv.Itoa(len(tokens)), c.value(t, key))
	require.IsIncreasing(t, tokens)
}
