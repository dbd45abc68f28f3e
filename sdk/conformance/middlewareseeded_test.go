//go:build unix

package conformance

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The seeded run mixes ordinary failures, and then compares what callers were told with the effects
// that the downstream server saw. It never asks the cluster. The seed fixes the plan, not the timing.

const (
	seedVariable     = "KVONCE_MIDDLEWARE_SEED"
	durationVariable = "KVONCE_MIDDLEWARE_DURATION"
	ordersPerRound   = 60
)

// testSeededRun runs at least one round. Each round freezes the cluster once.
func testSeededRun(o *order) {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv(seedVariable), "1"), 10, 64)
	require.NoError(o, err)
	duration, err := time.ParseDuration(cmp.Or(os.Getenv(durationVariable), "0s"))
	require.NoError(o, err)
	o.Logf("%s=%d", seedVariable, seed)
	o.everywhere(func(o *order) { o.another("default").succeeds() }) // The services may still be starting.
	random, results := rand.New(rand.NewPCG(seed, 0)), map[string]int{}
	for end := time.Now().Add(duration); len(results) == 0 || (time.Now().Before(end) && !o.Failed()); {
		var running sync.WaitGroup
		var ledgers []*requestLedger
		thawed := make(chan struct{})
		for range ordersPerRound {
			l := planRequest(o, random)
			ledgers = append(ledgers, l)
			running.Go(func() { l.run(thawed) })
		}
		awaitEffects(ledgers, ordersPerRound*(6+random.IntN(3))/10)
		o.cluster.freeze(o.T, 200*time.Millisecond+upTo(random, time.Second))
		close(thawed)
		running.Wait()
		for _, l := range ledgers {
			l.check()
			results[l.last().summary()]++
		}
	}
	o.Logf("final responses: %v", results)
}

// awaitEffects waits until some requests have reached a handler, so that a freeze interrupts work
// on a slow machine too. It gives up after a while, because any request may be dropped before that.
func awaitEffects(ledgers []*requestLedger, want int) {
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(pollEvery) {
		started := 0
		for _, l := range ledgers {
			if slices.ContainsFunc(l.deliveries, func(d *requestDelivery) bool { return l.happened(d.name) }) {
				started++
			}
		}
		if started >= want {
			return
		}
	}
}

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}

// requestLedger has the deliveries of one request, as a retrying proxy sends them: each goes to any
// service, and may start while earlier ones are running or after they were dropped.
type requestLedger struct {
	*order
	rerunnable bool
	impatient  bool // The grace is so short that a freeze may cancel a healthy handler.
	stuck      bool // Retries did not get an acceptable response in time.
	deliveries []*requestDelivery
}

type requestDelivery struct {
	name, language, action string
	delay                  time.Duration // before it is sent
	timeout                time.Duration // until the proxy disconnects; 0 for never
	slow                   bool          // its first effect lasts until the freeze is over

	response httpResponse
	err      error
	problem  struct{ Code, Outcome string }
}

// The action "commit" has a second effect, and responds with the name of its delivery.
var plannedActions = []string{"commit", "commit", "commit", "commit", "commit fails", "throw", "throw midway",
	"throw with status", "throw with status", "nothing done"}

func planRequest(o *order, random *rand.Rand) *requestLedger {
	l := &requestLedger{rerunnable: random.IntN(4) == 0, impatient: random.IntN(5) == 0}
	variant := map[bool]string{false: "brief", true: "impatient"}[l.impatient]
	l.order = o.another(variant + map[bool]string{true: "-rerunnable"}[l.rerunnable])
	languages := slices.Sorted(maps.Keys(o.services))
	var delay time.Duration
	for range 1 + random.IntN(3) {
		delay += upTo(random, 500*time.Millisecond)
		d := l.add(languages[random.IntN(len(languages))], plannedActions[random.IntN(len(plannedActions))])
		d.delay, d.slow = delay, random.IntN(2) == 0
		if l.impatient {
			d.action = "endless"
			if random.IntN(2) == 0 && d.language == "express" {
				d.action = "silent"
			}
		}
		if l.impatient || random.IntN(3) == 0 {
			d.timeout = 50*time.Millisecond + upTo(random, time.Second)
		}
	}
	return l
}

func (l *requestLedger) add(language, action string) *requestDelivery {
	d := &requestDelivery{name: fmt.Sprint(l.id, ".", len(l.deliveries)), language: language, action: action}
	l.deliveries = append(l.deliveries, d)
	return d
}

func (l *requestLedger) last() *requestDelivery { return l.deliveries[len(l.deliveries)-1] }

// run sends the planned deliveries, and then healthy ones until the response is final.
func (l *requestLedger) run(thawed <-chan struct{}) {
	var sending sync.WaitGroup
	for _, d := range l.deliveries {
		if d.slow {
			release := l.downstream.hold(d.name)
			sending.Go(func() { <-thawed; release() })
		}
		sending.Go(func() { time.Sleep(d.delay); l.send(d) })
	}
	sending.Wait()
	<-thawed
	l.settle()
}

func (l *requestLedger) settle() {
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); time.Sleep(3 * pollEvery) {
		d := l.add(l.deliveries[0].language, "commit")
		if l.send(d); d.succeeded() || (d.problem.Code == "UNCERTAIN" && !l.mustSucceed()) {
			return
		}
	}
	l.stuck = true
}

func (l *requestLedger) send(d *requestDelivery) {
	ctx, cancel := context.WithTimeout(l.Context(), cmp.Or(d.timeout, waitTimeout))
	defer cancel()
	o := l.with("X-Effect", d.name).with("X-Do", d.action)
	if o.service = o.services[d.language]; d.action == "nothing done" {
		o = o.with("X-Status", "502")
	}
	d.response, d.err = sendTo(ctx, o.request())
	_ = json.Unmarshal(d.response.body, &d.problem) // Only the middleware's own errors are JSON.
}

func (d *requestDelivery) succeeded() bool {
	return d.err == nil && d.response.status < http.StatusMultipleChoices
}

func (d *requestDelivery) summary() string {
	if d.err != nil {
		return "no response"
	}
	return strings.TrimSpace(fmt.Sprint(d.response.status, " ", d.problem.Code))
}

func (l *requestLedger) happened(effect string) bool { return len(l.downstream.received(effect)) > 0 }

// effective returns the deliveries with an effect that is not safe to repeat.
func (l *requestLedger) effective() []*requestDelivery {
	return slices.DeleteFunc(slices.Clone(l.deliveries), func(d *requestDelivery) bool {
		return !l.happened(d.name) || d.action == "nothing done"
	})
}

// mustSucceed reports whether an uncertain request would break a rule. Nothing can fence a handler
// that is not rerunnable.
func (l *requestLedger) mustSucceed() bool {
	return l.rerunnable ||
		(!l.impatient && slices.ContainsFunc(l.effective(), func(d *requestDelivery) bool { return d.action == "commit" }))
}

func (l *requestLedger) check() {
	if !l.stuck && !l.last().succeeded() && l.mustSucceed() { // A dropped delivery had its effect late.
		l.settle()
	}
	last := l.last()
	for _, d := range l.deliveries {
		body := string(d.response.body)
		l.verify(!d.succeeded() || (l.happened(body+"-commit") && body == string(last.response.body)),
			"rule 1: a success was not committed, or was not replayed")
		l.verify((d.problem.Outcome != "refused" && d.problem.Outcome != "not_applied") || !l.happened(d.name),
			"rule 1: a refused delivery had an effect")
	}
	l.verify(l.rerunnable || len(l.effective()) <= 1, "rule 2: the handler ran again after an effect")
	l.verify(!l.stuck || last.problem.Code != "UNCERTAIN",
		"rule 3: a healthy handler was stopped, or its response was not recorded")
	l.verify(!l.stuck || last.problem.Code == "UNCERTAIN", "rules 4 and 5: the request has no final response")
}

func (l *requestLedger) verify(holds bool, violation string) {
	if holds {
		return
	}
	var lines []string
	for i, d := range l.deliveries {
		if i < 5 || i == len(l.deliveries)-1 || l.happened(d.name) {
			lines = append(lines, fmt.Sprintf("%s %s %q (slow %t, timeout %v): effect %t, commit %t, %s %.40q", d.name, d.language,
				d.action, d.slow, d.timeout, l.happened(d.name), l.happened(d.name+"-commit"), d.summary(), d.response.body))
		}
	}
	assert.Fail(l, violation, "%s\n%s", l.path, strings.Join(lines, "\n"))
}
