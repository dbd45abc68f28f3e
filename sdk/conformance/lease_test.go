//go:build unix

package conformance

import (
	"regexp"
	"time"

	"github.com/stretchr/testify/require"
)

func testLeaseRenewal(e *env) {
	each(e, map[string][]fault{"reliable": nil, "lost responses": {dropResponse, leadershipLost}}, func(e *env, faults []fault) {
		// The renewal has two thirds of the lease. That must be enough for a busy machine to use up
		// attemptLimit on each lost response, and on several attempts that are only slow.
		lease := 15*time.Second + time.Duration(len(faults))*(5*attemptLimit/2)
		c, p := e.proxied()
		p.next(extendRoute, faults...)
		delivery := e.deliver(c, object{"lease_ms": lease.Milliseconds()}, steps("wait", "check", "effect"), returning("done"))
		delivery.started()
		time.Sleep(lease) // Polling for this long would cost more CPU time than most cases.
		eventually(e.T, "the first lease is over", func() bool { return e.message().KnownMs > lease.Milliseconds() })
		requireRejected(e, failure{Code: "IN_PROGRESS"}, object{"wait_ms": 0})
		delivery.proceed()
		delivery.returns("done")
		require.Equal(e, 1, count("effect", delivery))
		require.Greater(e, len(p.received(extendRoute)), len(faults))
	})
}

// A worker that is cut off from the cluster gets no response, so it must detect the lost lease with
// its own clock.
func testLeaseLost(e *env) {
	c, p := e.proxied()
	p.coalesceBegins()
	delivery := e.deliver(c, shortLived, steps("wait_lost", "check", "effect"))
	delivery.started() // Wait for the function to start. If the grant arrives late, the client has to renew it first.
	p.always(extendRoute, hang)
	delivery.await("lease_lost")
	require.NotEqual(e, "ack", delivery.fails().Action)
	require.Zero(e, count("effect", delivery))
	requireRecovery(e, modes["default"], delivery.started())
}

var leaseField = regexp.MustCompile(`"lease_ms":\d+`)

// expireLease is a fault that makes the lease in a response expire before the client receives the
// response.
func expireLease(x *transit) {
	response := x.forward()
	response.body = leaseField.ReplaceAll(response.body, []byte(`"lease_ms":1`))
	response.header.Del("Content-Length")
	time.Sleep(10 * time.Millisecond)
	x.respond(response)
}

func testLeaseExpiredOnArrival(e *env) {
	c, p := e.proxied()
	p.coalesceBegins()
	p.always(anyRoute, expireLease)
	delivery := e.deliver(c, timingOut)
	delivery.failsWith(failure{Action: "retry"})
	require.Zero(e, count("started", delivery))
	e.deliver(e.client, returning("second")).returns("second")
}

// worker is a dedicated driver process with one message in progress for each mode.
type worker struct {
	*driver
	envs       map[string]*env
	deliveries map[string]*call
}

func startWorker(e *env, function object) *worker {
	w := &worker{startDriver(e.T, e.driver.sdk, e.cluster.caFile()), map[string]*env{}, map[string]*call{}}
	c := connect(e.T, w.driver, e.cluster)
	c.warmUp()
	for name, m := range modes {
		w.envs[name] = newEnv(e.T, e.cluster, e.driver)
		w.deliveries[name] = w.envs[name].deliver(c, m.options, shortLived, function, returning("first"))
	}
	return w
}

func (w *worker) await(event string) {
	for _, delivery := range w.deliveries {
		delivery.await(event)
	}
}

// takeOver delivers the worker's messages to another process, which waits for the worker's leases
// to expire.
func (w *worker) takeOver() {
	for name, m := range modes {
		requireRecovery(w.envs[name], m, w.deliveries[name].started())
	}
}

// resumeFunctions resumes a paused worker in such a way that its handler functions proceed before
// the worker can renew their leases.
func (w *worker) resumeFunctions(e *env) {
	for _, delivery := range w.deliveries {
		delivery.proceed()
	}
	w.resume(e.T)
}

func testKilledWorker(e *env) {
	w := startWorker(e, steps("effect", "wait"))
	w.await("effect")
	w.kill()
	w.takeOver()
}

func testPausedWorker(e *env) {
	w := startWorker(e, steps("wait", "check", "effect"))
	w.await("started")
	w.pause(e.T)
	w.takeOver()
	w.resumeFunctions(e)
	for name, delivery := range w.deliveries {
		require.NotEqual(e, "ack", delivery.fails().Action, name)
		require.Zero(e, count("effect", delivery), name)
		if m := modes[name]; m.reruns {
			requireDuplicate(w.envs[name], "rerun", m.options)
		} else {
			requireRejected(w.envs[name], uncertain)
		}
	}
}

// If a handler function succeeds after its lease has expired, the message is still completed,
// unless another worker has taken over the message.
func testLateCompletion(e *env) {
	w := startWorker(e, steps("effect", "wait"))
	w.await("effect")
	w.pause(e.T)
	w.takeOver()
	w.resumeFunctions(e)
	for name, delivery := range w.deliveries {
		response, err := delivery.wait()
		require.NoError(e, err)
		if m := modes[name]; m.reruns {
			require.NotEqual(e, `"first"`, string(response.Result), "%s: this result was not stored", name)
			requireDuplicate(w.envs[name], "rerun", m.options)
		} else {
			delivery.returns("first")
			requireDuplicate(w.envs[name], "first")
		}
	}
}
