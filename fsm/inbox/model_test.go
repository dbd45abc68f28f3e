package inbox

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestG1G3G4InboxMatchesReferenceModel sends random calls to the inbox and to a reference
// implementation with unbounded history. It compares every response and the number of retained
// items.
func TestG1G3G4InboxMatchesReferenceModel(t *testing.T) {
	statuses, codes := map[Status]int{}, map[Code]int{}
	unseen := func() (names []string) {
		for status, name := range statusNames {
			// The script tests cover these two.
			if statuses[status] == 0 && status != CompareFailed && status != DeadMessage {
				names = append(names, name)
			}
		}
		for _, code := range []Code{Invalid, Full, SpanTooShort, ClockBehind, NotFound, NotResolvable} {
			if codes[code] == 0 {
				names = append(names, codeNames[code])
			}
		}
		return names
	}
	slow.Cover(t, 4, unseen, func() {
		rapid.Check(t, func(t *rapid.T) {
			w := &world{b: New(), o: &oracle{consumers: map[ConsumerKey]*Consumer{}}, lim: testLimits(), statuses: statuses, codes: codes}
			w.lim.Records, w.lim.Entities, w.lim.Letters, w.lim.Consumers, w.lim.Retention = 5, 1, 1, 2, 70
			w.lim.TrackLeases = rapid.Bool().Draw(t, "level 4")
			w.at = Moment{Wall: 1000, EntryWall: 1000}
			for range 100 {
				w.step(t)
			}
			checkInvariants(t, w.b)
		})
	})
}

// world holds an inbox, its reference implementation and the simulated clocks.
type world struct {
	b        *Inbox
	o        *oracle
	lim      *Limits
	at       Moment
	statuses map[Status]int
	codes    map[Code]int
}

func (w *world) step(t *rapid.T) {
	switch action := rollDie(t, 16, "action"); {
	case action < 3:
		by, budget := uint64(rollDie(t, 30, "time")), rollDie(t, 4, "budget")
		w.at.Time += by
		w.at.EntryWall += by
		removeDue(w.b, w.at.Time, budget)
		w.o.tick(w.at.Time, budget)
	case action < 4:
		w.at.EntryWall = w.at.Wall + uint64(rollDie(t, 64, "ahead")) - 60
	case action < 5:
		w.b = reload(t, w.b)
	default:
		w.call(t)
	}
	w.at.Wall = max(w.at.Wall, w.at.EntryWall)
	kept := uint64(0)
	for _, m := range w.o.messages {
		if !m.expired {
			kept++
		}
	}
	got := w.b.Stats()
	require.Equal(t, []uint64{kept, uint64(len(w.o.entities)), uint64(len(w.o.letters)), uint64(len(w.o.consumers)), w.o.fence},
		[]uint64{got.Records, got.Entities, got.Letters, got.Consumers, got.Fence})
}

func (w *world) call(t *rapid.T) {
	c := draw(t, w.o.fence, w.lim.TrackLeases)
	if c.Fence != 0 && rollDie(t, 2, "holder") == 0 { // a random key and token rarely match a grant
		for _, m := range w.o.messages {
			if !m.expired && m.end == 0 && !m.released {
				c.Key, c.Fence = m.call.Key, m.fence
			}
		}
	}
	want, code := w.oracleResponse(&c)
	got, _ := apply(w.b, w.at, w.lim, &c, effect{response: "ok"})
	if got.Problem != nil {
		w.codes[got.Problem.Code]++
		require.Equal(t, code, got.Problem.Code, "%+v", c)
		return
	}
	w.statuses[got.Response.Status]++
	require.Zero(t, code, "%+v: %+v", c, got.Response)
	require.Equal(t, string(want.Result), string(got.Response.Result))
	want.Result, got.Response.Result = nil, nil
	require.Equal(t, want, got.Response, "%+v at %+v", c, w.at)
}

func (w *world) oracleResponse(c *Call) (Response, Code) {
	switch c.Kind {
	case Process, Begin:
		return w.o.deliver(w.at, w.lim, c)
	case Resolve:
		return w.o.resolve(w.at, c)
	case Stop, Unstop:
		return w.o.stop(w.lim, c)
	case SetConsumer:
		return w.o.declare(w.lim, c)
	}
	return w.o.useGrant(w.at, w.lim, c)
}

// draw generates a random call for a small set of messages. The call uses one of the most recently
// issued fencing tokens.
func draw(t *rapid.T, fence uint64, level4 bool) Call {
	kinds := []Kind{Process, Begin, Begin, Begin, Extend, Complete, Abandon, Resolve, SetConsumer}
	if level4 {
		kinds = append(kinds, Begin, Stop, Unstop)
	}
	c := Call{Kind: rapid.SampledFrom(kinds).Draw(t, "kind")}
	c.Name = rapid.SampledFrom([]string{"a", "a", "a", "b", "c"}).Draw(t, "consumer")
	if c.Kind == SetConsumer {
		if c.Declared = rollDie(t, 2, "declared") == 0; c.Declared {
			c.Periods = RetentionPeriods{Retention: 60, ResultRetention: uint64(20 + rollDie(t, 40, "results")), EntityRetention: 50}
		}
		return c
	}
	c.Message = rapid.SampledFrom([]string{"m", "m", "n", "o"}).Draw(t, "message")
	lease := rapid.SampledFrom([]uint64{0, 0, 0, 20, 51}).Draw(t, "lease")
	switch c.Kind {
	case Process, Begin:
		c.Fingerprint = rapid.SampledFrom([]string{"x", "x", "x", "x", "y"}).Draw(t, "content")
		if rollDie(t, 3, "ordered") == 0 {
			c.Entity, c.Sequence = rapid.SampledFrom([]string{"e", "e", "f"}).Draw(t, "entity"), uint64(rollDie(t, 4, "sequence"))
		}
	case Resolve:
		c.Verdict = Verdict(1 + rollDie(t, 2, "verdict"))
		if c.Verdict == WasApplied {
			c.Result = []byte("found")
		}
	case Stop, Unstop:
	default:
		c.Fence = max(1, fence-min(fence, uint64(rollDie(t, 3, "fence"))))
	}
	switch c.Kind {
	case Begin:
		c.Owner[0], c.External, c.Lease = byte(1+rollDie(t, 3, "worker")), rollDie(t, 2, "external") == 0, lease
		c.Alone = level4 && rollDie(t, 2, "alone") == 0
		if c.External {
			c.IdempotencyWindow = rapid.SampledFrom([]uint64{0, 19, 60, 60, 90}).Draw(t, "span")
		}
	case Extend:
		c.Lease = lease
	case Process, Complete:
		c.Result = []byte{byte('a' + rollDie(t, 20, "result"))}
	case Abandon:
		c.NotSent = rollDie(t, 2, "not sent") == 0
	}
	return c
}
