package engine

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// modelCapacity is the number of requests that a loadModel's node serves per second by default.
	modelCapacity = 2000
	modelTick     = 5 * time.Millisecond
)

// loadModel connects engines to one node that serves requests in order, at a limited rate.
type loadModel struct {
	engines   []*engine
	capacity  int
	roundTrip func() time.Duration
	now       time.Time
	backlog   []func() // each function responds to one request
	timers    map[time.Time][]func()
	flows     []*callFlow
	random    *rand.Rand
}

// callFlow is a series of similar calls, and their results.
type callFlow struct {
	newCall func() *call
	rate    int           // per second
	timeout time.Duration // zero for no deadline
	// workers is the number of callers that each start a call when their last one has ended.
	workers int
	waiting []*call

	calls               []*call
	notApplied, unknown int
}

func newLoadModel(clients int, options ...func(*Config)) *loadModel {
	m := &loadModel{capacity: modelCapacity, now: time.Unix(1, 0), timers: map[time.Time][]func(){},
		random: rand.New(rand.NewPCG(1, 2))}
	m.setRoundTrip(modelTick)
	config := &Config{Endpoints: []string{"a"}, timing: defaultTiming(), Log: slog.New(slog.DiscardHandler)}
	for _, option := range options {
		option(config)
	}
	for range clients {
		e := newEngine(config)
		e.id = newIdentity(nil, &kvoncev1.Registered{ClientId: 1, Window: 1024, TtlMs: 3000})
		e.install(newStream("a", "n", e.id), nil)
		m.engines = append(m.engines, e)
	}
	return m
}

func (m *loadModel) setRoundTrip(d time.Duration) { m.roundTrip = func() time.Duration { return d } }

func (m *loadModel) after(d time.Duration, f func()) {
	due := m.now.Add(d).Truncate(modelTick)
	m.timers[due] = append(m.timers[due], f)
}

func (m *loadModel) offer(newCall func() *call, rate int, timeout time.Duration) *callFlow {
	f := &callFlow{newCall: newCall, rate: rate, timeout: timeout}
	m.flows = append(m.flows, f)
	return f
}

func (m *loadModel) begin(f *callFlow, calls int) {
	for range calls {
		e, c := m.engines[m.random.IntN(len(m.engines))], f.newCall()
		if f.calls = append(f.calls, c); f.workers > 0 {
			f.waiting = append(f.waiting, c)
		}
		if f.timeout > 0 {
			c.setDeadline(e.config, m.now.Add(f.timeout), m.now)
			m.after(f.timeout, func() { f.count(e.abandon(c, context.DeadlineExceeded)) })
		}
		f.count(e.add(c))
	}
}

func (f *callFlow) count(err *Error) {
	switch {
	case err == nil:
	case err.Outcome == NotApplied:
		f.notApplied++
	default:
		f.unknown++
	}
}

func (f *callFlow) failed() int    { return f.notApplied + f.unknown }
func (f *callFlow) succeeded() int { return len(f.calls) - f.failed() }

func perTick(rate int) int { return rate / int(time.Second/modelTick) }

func (m *loadModel) run(d time.Duration) {
	for range d / modelTick {
		for _, f := range m.flows {
			f.waiting = slices.DeleteFunc(f.waiting, func(c *call) bool { return c.finished || c.abandoned })
			m.begin(f, perTick(f.rate)+f.workers-len(f.waiting))
		}
		for _, e := range m.engines {
			m.send(e, e.stream)
		}
		for range min(len(m.backlog), perTick(m.capacity)) {
			m.after(m.roundTrip(), m.backlog[0])
			m.backlog = m.backlog[1:]
		}
		m.now = m.now.Add(modelTick)
		for _, f := range m.timers[m.now] {
			f()
		}
		delete(m.timers, m.now)
	}
}

func (m *loadModel) send(e *engine, s *stream) {
	for _, r := range e.collect(s, m.now) {
		respond := func() {
			e.receive(s, &kvoncev1.Response{Tag: r.GetTag(), Code: kvoncev1.Code_OK,
				Outcome: kvoncev1.Outcome_APPLIED, Index: 1}, m.now)
		}
		if r.GetTouch() != nil { // A node lets keepalives overtake.
			m.after(m.roundTrip(), respond)
		} else {
			m.backlog = append(m.backlog, respond)
		}
	}
}

// finish ends the flows after d, and waits for their results.
func (m *loadModel) finish(d time.Duration) {
	m.run(d)
	for m.flows = nil; len(m.backlog) > 0 || len(m.timers) > 0; {
		m.run(modelTick)
	}
}

// overload offers twice the capacity until the engines have reacted, and continues to offer it.
func (m *loadModel) overload() {
	m.offer(modelPut, 2*m.capacity, time.Second)
	m.run(3 * time.Second)
}

func modelPutOf(k kind) *call {
	return newCommand(k, Command{Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{}}}})
}

func modelPut() *call  { return modelPutOf(kindWrite) }
func modelRead() *call { return newRead("get", &kvoncev1.Read{}) }

func modelInbox(k *kvoncev1.InboxCall) func() *call {
	return modelWrite(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: k}})
}

func modelWrite(pb *kvoncev1.Command) func() *call {
	return func() *call {
		return newCommand(kindWrite, Command{Proto: pb, Opaque: pb.GetInbox().GetBegin() == nil})
	}
}

func modelProcess(entity string) *kvoncev1.Process {
	return &kvoncev1.Process{Delivery: &kvoncev1.Delivery{Entity: []byte(entity)}}
}

func modelBegin(entity string) func() *call {
	begin := &kvoncev1.Begin{Delivery: modelProcess(entity).GetDelivery()}
	return modelInbox(&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Begin{Begin: begin}})
}

func modelBatch(entity string) func() *call {
	messages := []*kvoncev1.BatchMessage{{Process: modelProcess("")}, {Process: modelProcess(entity)}}
	batch := &kvoncev1.ProcessBatch{Messages: messages}
	return modelWrite(&kvoncev1.Command{Kind: &kvoncev1.Command_ProcessBatch{ProcessBatch: batch}})
}

func TestOverloadKeepsMostOfTheCapacity(t *testing.T) {
	for _, clients := range []int{1, 16, 128} {
		t.Run(fmt.Sprint(clients, " clients"), func(t *testing.T) {
			m := newLoadModel(clients)
			onset := m.offer(modelPut, 2*modelCapacity, time.Second)
			m.run(5 * time.Second)
			m.flows = nil
			steady := m.offer(modelPut, 2*modelCapacity, time.Second)
			m.finish(5 * time.Second)
			share := float64(onset.succeeded()+steady.succeeded()) / (10 * modelCapacity)
			t.Logf("%.2f of the capacity; unknown outcomes: %d, then %d", share, onset.unknown, steady.unknown)
			require.Greater(t, share, 0.7)
			require.Less(t, steady.unknown, steady.notApplied/10)
		})
	}
}

func TestOverloadShedsReadsAndInboxCalls(t *testing.T) {
	for name, newCall := range map[string]func() *call{
		"read": modelRead, "unregistered": func() *call { return modelPutOf(kindUnregistered) },
		"process": modelInbox(processCall(modelProcess(""))), "begin": modelBegin(""), "batch": modelBatch(""),
	} {
		t.Run(name, func(t *testing.T) {
			m := newLoadModel(1)
			m.capacity = 400
			f := m.offer(newCall, 2*m.capacity, time.Second)
			m.finish(10 * time.Second)
			require.Greater(t, f.succeeded(), 7*m.capacity)
		})
	}
}

// requireSentInOrder requires that the given writes were all sent, in order.
func requireSentInOrder(t *testing.T, calls []*call) {
	var last uint64
	for _, c := range calls {
		require.Greater(t, c.seq, last)
		last = c.seq
	}
}

func TestOverloadKeepsTheOrderOfOrderedAndLockClients(t *testing.T) {
	for _, option := range []func(*Config){func(c *Config) { c.Ordered = true }, func(c *Config) { c.forLocks = true }} {
		m := newLoadModel(1, option)
		m.overload()
		expiredUnsent := func(c *call) bool { return c.seq == 0 && c.finished }
		requireSentInOrder(t, slices.DeleteFunc(m.flows[0].calls, expiredUnsent)[:3*modelCapacity])
	}
}

func TestOverloadNeitherReordersNorStarvesProtectedCalls(t *testing.T) {
	resend := func() *call { return modelBegin("")().after(&LostRequest{}) }
	inSecond := func(newCall func() *call) callFlow { return callFlow{newCall: newCall, timeout: time.Second} }
	for name, protected := range map[string]callFlow{
		"no deadline":      {newCall: modelPut},
		"long deadline":    {newCall: modelPut, timeout: 3 * time.Second},
		"entity's process": inSecond(modelInbox(processCall(modelProcess("e")))),
		"entity's begin":   inSecond(modelBegin("e")),
		"entity's batch":   inSecond(modelBatch("e")),
		"extend":           inSecond(modelInbox(&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Extend{}})),
		"complete":         inSecond(modelInbox(&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Complete{}})),
		"abandon":          inSecond(modelInbox(&kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Abandon{}})),
		"lost response":    inSecond(resend),
	} {
		t.Run(name, func(t *testing.T) {
			m := newLoadModel(1)
			m.overload()
			f := m.offer(protected.newCall, 400, protected.timeout)
			m.run(time.Second)
			f.rate = 0
			m.run(time.Second)
			require.Zero(t, f.failed())
			requireSentInOrder(t, f.calls)
		})
	}
}

func TestOverloadDoesNotDelayKeepalives(t *testing.T) {
	m := newLoadModel(1)
	m.overload()
	e := m.engines[0]
	require.True(t, e.stream.writeLoad.overloaded)
	require.NotNil(t, e.collect(e.stream, e.renewalDue())[0].GetTouch())
}

func TestProtectedCallsDoNotStarveTheOthers(t *testing.T) {
	m := newLoadModel(1)
	m.capacity = 4000
	m.overload()
	m.flows = nil
	m.begin(m.offer(modelPut, m.capacity-200, 0), 200)
	m.run(time.Second)
	f := m.offer(modelPut, 200, time.Second)
	m.finish(3 * time.Second)
	require.Zero(t, f.failed())
}

func TestDistantClientSendsEveryCall(t *testing.T) {
	m := newLoadModel(1)
	m.capacity = 100_000
	m.roundTrip = func() time.Duration { return time.Duration(200+m.random.IntN(115)) * time.Millisecond }
	f := m.offer(modelPut, 400, 300*time.Millisecond)
	for range 10 {
		m.begin(f, 800)
		m.run(modelTick)
		require.Zero(t, m.engines[0].writes.Len(), "a burst must not wait")
		m.run(400 * time.Millisecond)
	}
	require.NotZero(t, f.unknown, "some responses must be late")
	require.Zero(t, f.notApplied)
}

func TestBurstWithinItsDeadlineIsSentInOrder(t *testing.T) {
	m := newLoadModel(1)
	f := m.offer(modelPut, 0, time.Second)
	m.begin(f, modelCapacity*9/10)
	m.finish(time.Second)
	require.Zero(t, f.failed())
	requireSentInOrder(t, f.calls)
}

func TestOverloadEndsWithItsCause(t *testing.T) {
	stall := func(m *loadModel) {
		m.capacity = 0
		m.run(1500 * time.Millisecond)
		m.capacity = modelCapacity
	}
	for name, disturb := range map[string]func(*loadModel){
		"stall": stall,
		"failover": func(m *loadModel) {
			stall(m)
			e := m.engines[0]
			m.backlog = nil
			e.drop(e.stream, m.now)
			e.install(newStream("b", "n", e.id), nil)
		},
		"overload": func(m *loadModel) { m.overload(); m.flows = m.flows[:1] },
	} {
		for _, rate := range []int{0, 1000} {
			t.Run(fmt.Sprint(name, " at ", rate), func(t *testing.T) {
				m := newLoadModel(1)
				m.setRoundTrip(100 * time.Millisecond)
				before := m.offer(modelPut, rate, time.Second)
				m.run(time.Second)
				m.begin(before, 10)
				disturb(m)
				m.run(3 * time.Second)
				m.flows = nil
				f := m.offer(modelPut, rate, time.Second)
				m.begin(f, 300)
				m.run(modelTick)
				require.Zero(t, m.engines[0].writes.Len(), "a burst must not wait")
				m.finish(time.Second)
				require.Zero(t, f.failed())
			})
		}
	}
}

// The queue of a worker pool never empties, although all its calls succeed in their usual order.
func TestOverloadEndsForAWorkerPool(t *testing.T) {
	for _, size := range [][2]int{{2000, 1200}, {2000, 1700}, {6000, 2000}} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			m := newLoadModel(1)
			f := m.offer(modelPut, 0, time.Second)
			m.capacity, f.workers = size[0], size[1]
			m.run(2 * time.Second)
			require.Zero(t, f.failed())
			m.capacity = 0
			m.run(1200 * time.Millisecond)
			m.capacity = size[0]
			m.run(3 * time.Second)
			before := f.failed()
			m.run(2 * time.Second)
			require.Equal(t, before, f.failed())
		})
	}
}

func TestHurriedCallsDoNotShedThoseThatFinishInTheirTurn(t *testing.T) {
	for _, workers := range []int{700, 1400} {
		m := newLoadModel(1)
		m.capacity = workers / 700 * 1000
		m.roundTrip = func() time.Duration { return time.Duration(5+m.random.IntN(40)) * time.Millisecond }
		patient, hurried := m.offer(modelPut, 0, time.Second), m.offer(modelPut, 0, 550*time.Millisecond)
		patient.workers, hurried.workers = workers, workers/10
		m.run(10 * time.Second)
		require.NotZero(t, hurried.failed())
		require.Zero(t, patient.failed(), "with %d workers", workers)
	}
}

// Every response on the new stream has waited behind a backlog, as if the node were distant.
func TestStreamThatStartsUnderOverloadShedsCalls(t *testing.T) {
	m := newLoadModel(1)
	m.capacity = 600
	m.overload()
	e := m.engines[0]
	e.drop(e.stream, m.now)
	e.install(newStream("b", "n", e.id), nil)
	m.backlog = slices.Repeat([]func(){func() {}}, m.capacity/2)
	m.run(5 * time.Second)
	m.flows = nil
	f := m.offer(modelPut, 2*m.capacity, time.Second)
	m.finish(5 * time.Second)
	require.Greater(t, f.succeeded(), 4*m.capacity)
}

func TestSlightOverloadKeepsMostOfTheCapacity(t *testing.T) {
	for _, clients := range []int{1, 16} {
		for _, rate := range []int{2200, 2600, 3000} {
			m := newLoadModel(clients)
			f := m.offer(modelPut, rate, time.Second)
			m.finish(30 * time.Second)
			share := float64(f.succeeded()) / (30 * modelCapacity)
			t.Logf("%d clients at %d/s: %.2f of the capacity, %d unknown, %d not applied", clients, rate, share, f.unknown, f.notApplied)
			require.Greater(t, share, 0.7)
		}
	}
}

func TestOverloadEndsOnALinkThatStaysSlower(t *testing.T) {
	for _, roundTrip := range []time.Duration{400, 490, 600, 800} {
		m := newLoadModel(1)
		m.overload()
		m.flows[0].rate = 400
		m.setRoundTrip(roundTrip * time.Millisecond)
		m.run(30 * time.Second)
		m.flows = nil
		f := m.offer(modelPut, 400, time.Second)
		m.finish(3 * time.Second)
		require.Zero(t, f.failed(), "at %d ms", roundTrip)
	}
}

func TestOverloadAlternatesBetweenProtectedAndOtherCalls(t *testing.T) {
	m := newLoadModel(1)
	e := m.engines[0]
	e.stream.writeLoad = load{overloaded: true, timeout: time.Second, latency: time.Second}
	short, endless := m.offer(modelPut, 0, time.Second), m.offer(modelPut, 0, 0)
	m.begin(short, 2)
	m.begin(endless, 2)
	m.send(e, e.stream)
	requireSentInOrder(t, []*call{endless.calls[0], short.calls[1], endless.calls[1], short.calls[0]})
}

func processCall(p *kvoncev1.Process) *kvoncev1.InboxCall {
	return (&kvoncev1.BatchMessage{Process: p}).Call(nil)
}
