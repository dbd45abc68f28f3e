//go:build unix

// Package manual runs the Python and TypeScript consumers that the manual prints, through a kill,
// an outage of their store, poison messages and a replay.
package manual

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/conformance/kafkadriver"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	waitTimeout = 5 * time.Minute
	pollEvery   = 250 * time.Millisecond
)

func TestMain(m *testing.M) { os.Exit(clustertest.Main(m)) }

// A sample is one of the manual's loops in one language.
type sample struct {
	name     string
	language language
	setUp    func(*application, *servers) queue
	// alwaysOnCluster runs it with a cluster on each commit, and not only in the full run.
	alwaysOnCluster bool
}

var samples = []sample{
	{"kafka-python", python, kafkaWorker, false},
	{"kafka-node", node, kafkaWorker, false},
	{"rabbitmq-python", python, rabbitWorker, false},
	{"rabbitmq-node", node, rabbitWorker, false},
	{"celery", python, celeryWorker, false},
	{"faststream", python, fastStreamWorker, false},
	{"bullmq", node, bullWorker, true},
	{"lambda-python", python, lambdaFunction, true},
	{"lambda-node", node, lambdaFunction, true},
}

// installedSamples includes Confluent's client for TypeScript only on request, because it needs
// the native build of link_confluent in .ci/lib.sh.
func installedSamples() []sample {
	if os.Getenv("KVONCE_TEST_CONFLUENT") == "" {
		return samples
	}
	return append(slices.Clone(samples), sample{"confluent-node", node, confluentWorker, false})
}

type servers struct {
	stores
	kafka               *kafkadriver.Apache
	rabbit, valkey, sqs string
}

func TestPrintedConsumers(t *testing.T) {
	slow.Test(t)
	for _, variable := range []string{brokerserver.Variable, "KVONCE_TEST_PYTHON", "KVONCE_TEST_NODE_DIR"} {
		if os.Getenv(variable) == "" {
			t.Skip("needs the brokers and both SDKs: set " + variable)
		}
	}
	s := &servers{stores: startStores(t), kafka: kafkadriver.NewApache(t, 1), valkey: brokerserver.StartValkey(t),
		rabbit: brokerserver.RabbitMQURL(brokerserver.StartRabbitMQ(t).Addr, "admin"), sqs: brokerserver.StartMoto(t)}
	o := &outage{begun: make(chan struct{}), ended: make(chan struct{})}
	var running sync.WaitGroup
	for _, sample := range installedSamples() {
		for _, store := range []string{"sql", "cluster"} {
			if store == "sql" || sample.alwaysOnCluster || slow.Full() {
				name, p := sample.name+"-"+store, o.join()
				running.Go(func() {
					defer p.leave()
					t.Run(name, func(t *testing.T) { balance(newApplication(t, name, sample.language, store, s), sample, s, p) })
				})
			}
		}
	}
	together := o.join() // It ends before the outage, because its scripts do not retry.
	running.Go(func() {
		defer together.leave()
		t.Run("together", func(t *testing.T) { testSamplesTogether(t, s) })
	})
	o.run(t, s.stores, slow.Size(5*time.Second, time.Minute))
	running.Wait()
	testTaskModules(t, s)
	testCeleryOutages(t, s)
}

// balance checks that the ledger has exactly the payments that were published.
func balance(a *application, sample sample, s *servers, p participant) {
	q := sample.setUp(a, s)
	before := slices.Concat(a.payments("first", 10), []payment{a.payment("kills", 500)}, a.payments("second", 10))
	if a.onCluster && q.passesLeases {
		before = append(passHeldMessage(a, q), before...)
	} else {
		a.keepRunning(q.worker...)
	}
	q.publish(bodies(before)...)
	a.awaitLedger(before)
	require.FileExists(a.t, a.path("killed"))

	p.awaitOutage()
	during, rejected := a.payments("outage", 20), a.payment("rejected", 700)
	q.publish(bodies(slices.Concat(during[:10], []payment{rejected}, before[:5], during[5:]))...)
	q.publish(`{"cents": 900}`) // It has no key.
	if !a.onCluster {           // A cluster's client retries for longer than a short outage.
		a.await("the consumer meets the outage", func() bool { return a.hasLogged("is waiting") })
	}
	p.awaitRecovery()

	applied := slices.Concat(before, during)
	a.awaitLedger(applied)
	if q.ordered && !a.onCluster {
		require.Equal(a.t, applied, a.ledger(), "the order of the payments")
	}
	a.await("both dead letters are kept", func() bool { return q.deadLetters() >= 2 })
	if !a.onCluster && !q.mayRewind {
		addExpiredConflicts(a, q, before[5:10])
	}
	a.write("fixed", "")
	q.replay()
	applied = append(applied, rejected)
	a.awaitLedger(applied)
	a.await("the message without a key is still kept", func() bool { return q.deadLetters() >= 1 })

	last := a.payment("last", 800)
	q.publish(bodies([]payment{rejected, last})...)
	a.awaitLedger(append(applied, last))
}

// addExpiredConflicts sends applied payments again with another body, and then deletes their keys.
// A replay that does not screen these dead letters applies them a second time.
func addExpiredConflicts(a *application, q queue, payments []payment) {
	var resent []string
	for _, p := range payments {
		resent = append(resent, `{"sent":2,`+p.body()[1:])
	}
	want := q.deadLetters() + len(resent)
	q.publish(resent...)
	a.await("the conflicts are dead letters", func() bool { return q.deadLetters() >= want })
	for _, p := range payments {
		a.expire(p.id)
	}
}

// passHeldMessage checks that a worker neither waits for another's lease nor gives up on its
// message. It starts the worker, and returns the payments that were applied.
func passHeldMessage(a *application, q queue) []payment {
	held, others := a.payment("held", 600), a.payments("behind", 3)
	a.start(append([]string{"env", "HOLD=1"}, a.script("call", "hold", held.body())...)...)
	a.await("another process holds the lease", func() bool { _, err := os.Stat(a.path("holding")); return err == nil })
	q.publish(bodies(append([]payment{held}, others...))...)
	a.keepRunning(q.worker...)
	a.awaitLedger(others)
	a.await("the worker attempts the held message repeatedly", func() bool { return a.hasLogged("is waiting") })
	require.Zero(a.t, q.deadLetters())
	a.write("released", "")
	a.awaitLedger(append(others, held))
	return append(others, held)
}

// An outage begins when all consumers are ready for it, and lasts at least until all have met it.
type outage struct {
	ready, met   sync.WaitGroup
	begun, ended chan struct{}
}

type participant struct {
	*outage
	isReady, hasMet func()
}

func (o *outage) join() participant {
	o.ready.Add(1)
	o.met.Add(1)
	return participant{o, sync.OnceFunc(o.ready.Done), sync.OnceFunc(o.met.Done)}
}

func (p participant) awaitOutage()   { p.isReady(); <-p.begun }
func (p participant) awaitRecovery() { p.hasMet(); <-p.ended }
func (p participant) leave()         { p.isReady(); p.hasMet() }

func (o *outage) run(t *testing.T, s stores, duration time.Duration) {
	defer close(o.ended)
	o.ready.Wait()
	assert.NoError(t, s.kill(t.Context()))
	close(o.begun)
	o.met.Wait()
	time.Sleep(duration)
	assert.NoError(t, s.restart(t.Context()))
}

type payment struct {
	id, account string
	cents       int
}

func (a *application) payment(id string, cents int) payment {
	return payment{id, a.name + "/" + id, cents}
}

func (a *application) payments(prefix string, count int) (payments []payment) {
	for i := range count {
		payments = append(payments, a.payment(fmt.Sprint(prefix, i), i+1))
	}
	return payments
}

func (p payment) body() string {
	return fmt.Sprintf(`{"account":%q,"cents":%d,"id":%q}`, p.account, p.cents, p.id)
}

func bodies(payments []payment) (bodies []string) {
	for _, p := range payments {
		bodies = append(bodies, p.body())
	}
	return bodies
}
