package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// clockWorld is a world with a real time, from which a leader's clock can differ.
type clockWorld struct {
	world
	real        uint64
	lease, span uint64
}

func newClockWorld(t *testing.T, lease, span uint64) clockWorld {
	return clockWorld{*newOperatorWorld(t, Change{MaxClockSkew, second}), 1000 * day, lease, span}
}

// lead runs a command in an entry from a leader whose clock is ahead by the given amount.
func (w *clockWorld) lead(ahead uint64, c *Command) *Response {
	r := w.apply(&Entry{Wall: w.real + ahead, Items: []Item{{Kind: ItemUnregistered, Command: c.Encode()}}})
	w.time = w.s.time // a step of the wall clock advances cluster time by 1 ms
	return responseOf(w.t, r[0])
}

func (w *clockWorld) tick(ahead uint64) {
	w.real, w.time = w.real+second, w.time+second
	w.apply(&Entry{Wall: w.real + ahead})
}

func (w *clockWorld) begin(ahead uint64, key string) *Response {
	c := messageCall(inbox.Begin, key, "")
	c.Owner[1], c.Lease, c.External, c.IdempotencyWindow = byte(w.s.index), w.lease, true, w.span
	return w.lead(ahead, message(c))
}

func (w *clockWorld) withGrant(kind inbox.Kind, key string, fence uint64) inbox.Status {
	c := messageCall(kind, key, "")
	c.Fence = fence
	return w.lead(0, message(c)).Inbox.Status
}

func (w *clockWorld) reset() *Response {
	return w.lead(0, &Command{Kind: ResetClockMark, Wall: w.real})
}

func (w *clockWorld) record(key string) *inbox.Record {
	r, _ := w.s.Inbox().Get(inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "payments"}, Message: key})
	return r
}

func TestResetClockMarkAfterAClockWasAYearAhead(t *testing.T) {
	w := newClockWorld(t, 2*second, day)
	const year = 365 * day
	completes, stalls, released := w.begin(year, "completes"), w.begin(year, "stalls"), w.begin(year, "released")
	require.Equal(t, inbox.Abandoned, w.withGrant(inbox.Release, "released", released.Inbox.Fence))
	require.Equal(t, InboxFailure+Failure(inbox.ClockBehind), w.begin(0, "new").Failure)

	require.Equal(t, []OpResult{{Number: year}, {Number: 3}}, w.reset().Ops)
	require.Equal(t, []OpResult{{}, {}}, w.reset().Ops)
	w.reload()
	require.Equal(t, w.real, w.s.Wall())
	require.Greater(t, w.begin(0, "new").Inbox.Fence, released.Inbox.Fence)
	require.Equal(t, inbox.Processed, w.withGrant(inbox.Complete, "completes", completes.Inbox.Fence))
	require.Equal(t, inbox.NotExtended, w.withGrant(inbox.Extend, "stalls", stalls.Inbox.Fence))
	require.Equal(t, inbox.InProgress, w.record("stalls").State)
	w.tick(0)
	w.tick(0)
	require.Equal(t, inbox.Uncertain, w.record("stalls").State)
	require.Equal(t, inbox.Uncertain, w.record("released").State)
}

func TestResetClockMarkKeepsWindowsThatTheErrorDoesNotEnd(t *testing.T) {
	w := newClockWorld(t, second, day)
	w.begin(0, "before")
	w.begin(hour, "wrong")
	w.begin(0, "after")
	require.Equal(t, []OpResult{{Number: hour}, {Number: 1}}, w.reset().Ops)
	w.tick(0)
	require.Equal(t, inbox.Granted, w.begin(0, "before").Inbox.Status)
	require.Equal(t, inbox.Granted, w.begin(0, "after").Inbox.Status)
	require.Equal(t, inbox.UncertainMessage, w.begin(0, "wrong").Inbox.Status)
}

func TestResetClockMarkKeepsFencingTokensAfterARestore(t *testing.T) {
	w := newClockWorld(t, second, day)
	w.s.Restore("test", ID{1})
	before := w.begin(365*day, "before") // the counters jump to the wrong time
	w.s.Restore("test", ID{2})
	require.EqualValues(t, 365*day, w.reset().Ops[0].Number)
	require.Greater(t, w.begin(0, "after").Inbox.Fence, before.Inbox.Fence)
	require.Greater(t, w.s.Revision(), before.Revision)
}

// clockModel tracks what the state cannot know about one message with external work.
type clockModel struct {
	clockWorld
	firstReal, firstAhead uint64 // real time and clock error of the first grant
	fence                 uint64
	trace                 string
}

func (m clockModel) step(format string, args ...any) *clockModel {
	m.s, m.trace = m.s.Copy(), m.trace+fmt.Sprintf(format, args...)+"; "
	return &m
}

func granted(a *Response) bool { return a.Inbox != nil && a.Inbox.Status == inbox.Granted }

func (m *clockModel) deliver(ahead uint64) *clockModel {
	if a := m.begin(ahead, "m"); granted(a) {
		require.Greater(m.t, a.Inbox.Fence, m.fence, m.trace)
		if m.fence == 0 {
			m.firstReal, m.firstAhead = m.real, ahead
		}
		m.fence = a.Inbox.Fence
	}
	return m
}

// retries reports whether a leader with a correct clock grants the message after the given wait.
func (m *clockModel) retries(wait uint64) bool {
	later := m.step("")
	later.tick(0)
	later.real += wait
	return granted(later.begin(0, "m"))
}

func (m *clockModel) checkedReset() *clockModel {
	before := m.step("")
	lowered := m.reset().Ops[0].Number > 0
	require.True(m.t, granted(m.step("").begin(0, "new")), "new work is rejected: %s", m.trace)
	r := m.record("m")
	if r == nil {
		return m
	}
	require.Equal(m.t, inbox.Processed, m.step("").withGrant(inbox.Complete, "m", m.fence), m.trace)
	// An outage that lasted as long as the clock was ahead makes a wrong start look correct.
	outage := m.real - m.firstReal - (m.time - r.FirstTime)
	hidden := max(outage, m.firstAhead)-min(outage, m.firstAhead) <= second
	for wait := uint64(0); wait < m.span && m.retries(wait); wait += second {
		require.True(m.t, before.retries(wait), "the window got longer: %s", m.trace)
		require.False(m.t, lowered && m.firstAhead > second && !hidden, "a wrong start was kept: %s", m.trace)
		if m.firstAhead <= second {
			require.LessOrEqual(m.t, m.real+second+wait+m.lease, m.firstReal+m.span, m.trace)
		}
	}
	return m
}

func (m *clockModel) explore(depth int) {
	reset := m.step("reset").checkedReset()
	if depth == 0 {
		return
	}
	reset.explore(depth - 1)
	outage := m.step("outage")
	outage.real += 2 * second
	outage.explore(depth - 1)
	for _, ahead := range []uint64{0, 2 * second, 20 * second} {
		m.step("begin %d ahead", ahead).deliver(ahead).explore(depth - 1)
		tick := m.step("tick %d ahead", ahead)
		tick.tick(ahead)
		tick.explore(depth - 1)
	}
}

// This test explores every short sequence of deliveries, outages, wrong clocks and resets.
func TestResetClockMarkNeverLengthensAWindow(t *testing.T) {
	depth := 3
	if slow.Enabled(t) {
		depth = 4
	}
	(&clockModel{clockWorld: newClockWorld(t, second, 6*second)}).explore(depth)
}
