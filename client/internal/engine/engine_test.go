package engine

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/client/internal/fake"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// history simulates an engine and a fake registry connected by an unreliable network. Requests are
// delayed, reordered, lost, or delivered long after their stream has closed. Responses are lost,
// and nodes refuse requests or report unknown outcomes.
type history struct {
	t         *rapid.T
	registry  *fake.Registry
	engine    *engine
	now       time.Time
	stream    *stream
	transit   []requestInTransit
	responses []responseInTransit
	calls     []*trackedCall
	// wiped reports that the registry has lost its client records.
	wiped bool
}

type requestInTransit struct {
	stream  *stream
	secret  []byte
	id      uint64
	request *kvoncev1.Request
}

type responseInTransit struct {
	stream   *stream
	response *kvoncev1.Response
}

// trackedCall is a call together with the outcome that was reported to its caller.
type trackedCall struct {
	call     *call
	key      string
	reported Outcome
}

func newHistory(t *rapid.T, ordered bool) *history {
	config := &Config{Endpoints: []string{"a"}, Ordered: ordered, timing: defaultTiming(), Log: slog.New(slog.DiscardHandler)}
	h := &history{t: t, registry: fake.NewRegistry(), engine: newEngine(config), now: time.Unix(1, 0)}
	config.MaxUnresolved = rapid.IntRange(0, 2).Draw(t, "maxUnresolved")
	h.registry.Window = rapid.Uint64Range(1, 4).Draw(t, "window")
	h.registry.ResponseQuota = rapid.SampledFrom([]int{1, 400, 1 << 20}).Draw(t, "answerCap")
	return h
}

func (h *history) add() {
	key := fmt.Sprintf("key %d", len(h.calls))
	cmd := &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{Key: []byte(key)}}}
	s := &trackedCall{call: newCommand(kindWrite, Command{Op: "put", Proto: cmd}), key: cmd.String()}
	require.Nil(h.t, h.engine.add(s.call))
	h.calls = append(h.calls, s)
}

// connect gives the engine a new stream. If the cluster has been replaced, the engine first
// switches to the new cluster, as it would in a real handshake.
func (h *history) connect() {
	id, hello := h.engine.hello()
	if len(hello.GetIncarnation()) > 0 && string(hello.GetIncarnation()) != string(h.registry.ClusterID) {
		h.engine.follow(hello, &kvoncev1.Welcome{Incarnation: h.registry.ClusterID, Succession: h.registry.Last})
		id, _ = h.engine.hello()
	}
	h.stream = newStream("a", "n", id)
	h.engine.install(h.stream, h.registry.ClusterID)
}

func (h *history) send() {
	if h.stream == nil {
		return
	}
	h.transmit(h.engine.collect(h.stream, h.now))
	if h.stream.retired && len(h.stream.pending) == 0 {
		h.drop()
	}
}

// transmit puts a frame's requests in transit.
func (h *history) transmit(frame []*kvoncev1.Request) {
	for _, r := range frame {
		c := requestInTransit{stream: h.stream, request: proto.CloneOf(r)}
		if id := h.stream.identity; id != nil {
			c.id, c.secret = id.id, id.secret
		}
		h.transit = append(h.transit, c)
	}
}

func (h *history) drop() {
	if h.stream != nil {
		h.engine.drop(h.stream, h.now)
		h.stream = nil
	}
}

// takeRequest removes and returns a random request in transit.
func (h *history) takeRequest() (requestInTransit, bool) {
	if len(h.transit) == 0 {
		return requestInTransit{}, false
	}
	i := rapid.IntRange(0, len(h.transit)-1).Draw(h.t, "copy")
	c := h.transit[i]
	h.transit = append(h.transit[:i:i], h.transit[i+1:]...)
	return c, true
}

// deliver applies a random request in transit to the registry.
func (h *history) deliver() {
	if c, ok := h.takeRequest(); ok {
		h.responses = append(h.responses, responseInTransit{c.stream, h.registry.Apply(c.id, c.secret, c.request)})
	}
}

func (h *history) refuse() {
	if c, ok := h.takeRequest(); ok {
		r := fake.Rejection(rapid.SampledFrom([]kvoncev1.Code{kvoncev1.Code_NOT_LEADER, kvoncev1.Code_BUSY, kvoncev1.Code_TRANSFERRING,
			kvoncev1.Code_INVALID_ARGUMENT}).Draw(h.t, "code"))
		r.Tag = c.request.GetTag()
		h.responses = append(h.responses, responseInTransit{c.stream, r})
	}
}

// respondUnknown responds to a random request with an unknown outcome. The request may stay in
// transit and be applied later.
func (h *history) respondUnknown() {
	if c, ok := h.takeRequest(); ok {
		r := &kvoncev1.Response{Tag: c.request.GetTag(), Code: kvoncev1.Code_LEADERSHIP_LOST, Outcome: kvoncev1.Outcome_UNKNOWN}
		h.responses = append(h.responses, responseInTransit{c.stream, r})
		if rapid.Bool().Draw(h.t, "still on its way") {
			c.stream = &stream{}
			h.transit = append(h.transit, c)
		}
	}
}

// receive passes a random response to the engine, unless its stream has closed.
func (h *history) receive() {
	if len(h.responses) == 0 {
		return
	}
	i := rapid.IntRange(0, len(h.responses)-1).Draw(h.t, "answer")
	a := h.responses[i]
	h.responses = append(h.responses[:i:i], h.responses[i+1:]...)
	if a.stream == h.stream {
		h.engine.receive(a.stream, a.response, h.now)
	}
}

// giveUp simulates a timeout of a random caller.
func (h *history) giveUp() {
	for _, s := range h.pick() {
		if s.reported == 0 && !s.call.finished {
			s.reported = h.engine.abandon(s.call, context.DeadlineExceeded).Outcome
		}
	}
}

func (h *history) cancel() {
	for _, s := range h.pick() {
		if s.call.abandoned {
			h.engine.cancel(s.call, h.now)
		}
	}
}

func (h *history) pick() []*trackedCall {
	if len(h.calls) == 0 {
		return nil
	}
	i := rapid.IntRange(0, len(h.calls)-1).Draw(h.t, "call")
	return h.calls[i : i+1]
}

// check verifies the reported outcomes against what the registry actually applied.
func (h *history) check() {
	for _, s := range h.calls {
		ran := h.registry.Effects[s.key]
		require.LessOrEqual(h.t, ran, 1, "G1, G10: %s took effect twice", s.key)
		reported := s.reported
		if s.call.finished {
			reported = Applied
			if s.call.err != nil {
				reported = s.call.err.Outcome
			}
			if s.reported != Unknown && s.reported != 0 {
				require.Equal(h.t, s.reported, reported, "an outcome that was final has changed")
			}
		}
		switch reported {
		case Applied:
			require.Equal(h.t, 1, ran, "G4: %s was reported as applied", s.key)
		case NotApplied:
			require.Zero(h.t, ran, "G4: %s was reported as not applied", s.key)
		}
	}
	require.Equal(h.t, h.open(), h.engine.open)
}

func (h *history) open() (n int) {
	for _, s := range h.calls {
		if !s.call.finished {
			n++
		}
	}
	return n
}

// settle makes the network healthy and requires that every call finishes.
func (h *history) settle() {
	for len(h.responses) > 0 {
		h.receive()
	}
	for round := 0; h.open() > 0; round++ {
		require.Less(h.t, round, 1000, "stuck: %d calls are never resolved", h.open())
		h.healthyRound(h.send)
		h.check()
	}
	for ; len(h.transit) > 0; h.transit = h.transit[1:] { // deliver the remaining delayed requests
		c := h.transit[0]
		h.registry.Apply(c.id, c.secret, c.request)
	}
	h.check()
}

// healthyRound sends all pending requests and delivers every request and response.
func (h *history) healthyRound(send func()) {
	h.now = h.now.Add(time.Second)
	if h.stream == nil {
		h.connect()
	}
	send()
	for len(h.transit) > 0 {
		c := h.transit[0]
		h.transit = h.transit[1:]
		r := h.registry.Apply(c.id, c.secret, c.request)
		if c.stream == h.stream {
			h.engine.receive(h.stream, r, h.now)
		}
	}
	if h.stream != nil && h.stream.retired {
		h.drop()
	}
}

// environmentActions returns the network and cluster events that can occur regardless of what the
// client does.
func (h *history) environmentActions() map[string]func(*rapid.T) {
	return map[string]func(*rapid.T){
		"connect":   func(*rapid.T) { h.drop(); h.connect() },
		"deliver":   func(*rapid.T) { h.deliver() },
		"deliver 2": func(*rapid.T) { h.deliver() },
		"deliver 3": func(*rapid.T) { h.deliver() },
		"refuse":    func(*rapid.T) { h.refuse() },
		"doubt":     func(*rapid.T) { h.respondUnknown() },
		"receive":   func(*rapid.T) { h.receive() },
		"receive 2": func(*rapid.T) { h.receive() },
		"receive 3": func(*rapid.T) { h.receive() },
		"wait":      func(*rapid.T) { h.now = h.now.Add(100 * time.Millisecond) },
		"expire": func(t *rapid.T) {
			switch rapid.IntRange(0, 9).Draw(t, "what") {
			case 0, 1, 2:
				h.registry.Expire()
			case 3:
				h.registry.Wipe()
				h.wiped = true
			case 4:
				h.replaceCluster()
			}
		},
	}
}

// replaceCluster replaces the cluster with a restored one. Requests and responses in transit are
// lost.
func (h *history) replaceCluster() {
	h.drop()
	h.transit, h.responses, h.wiped = nil, nil, true
	h.registry.RestoreAs(fmt.Sprintf("cluster %d", h.registry.Index))
}

// Under any behavior of the network, nodes and callers, a request takes effect at most once (G1)
// and under one identity (G10), and reported outcomes are correct (G4). Once the cluster is
// healthy, every request is resolved.
func TestEngineGuaranteesHoldUnderRandomFaults(t *testing.T) {
	slow.Property(t)
	for _, ordered := range []bool{false, true} {
		t.Run(fmt.Sprintf("ordered=%v", ordered), func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				h := newHistory(t, ordered)
				actions := h.environmentActions()
				actions["call"] = func(*rapid.T) { h.add() }
				actions["send"] = func(*rapid.T) { h.send() }
				actions["send again"] = func(*rapid.T) { h.send() }
				actions["give up"] = func(*rapid.T) { h.giveUp() }
				actions["cancel"] = func(*rapid.T) { h.cancel() }
				actions[""] = func(*rapid.T) { h.check() }
				t.Repeat(actions)
				h.settle()
			})
		})
	}
}

// A retry that is due on a full stream must wait for a response, not for a timer. Otherwise the
// sender would spin.
func TestSenderDoesNotSpinWhenStreamIsFull(t *testing.T) {
	e := newEngine(&Config{Endpoints: []string{"a"}, timing: defaultTiming(), Log: slog.New(slog.DiscardHandler)})
	e.id = newIdentity(nil, &kvoncev1.Registered{ClientId: 1, TtlMs: 300_000, Window: 1024})
	l, now := newStream("a", "n", e.id), time.Unix(1, 0)
	e.lastEntry = now
	e.install(l, nil)
	for range 8 {
		put := &kvoncev1.Put{Key: []byte("k"), Value: make([]byte, 1<<20)}
		require.Nil(t, e.add(newCommand(kindWrite, Command{Op: "put", Proto: &kvoncev1.Command{Kind: &kvoncev1.Command_Put{Put: put}}})))
	}
	sent := e.collect(l, now)
	busy := fake.Rejection(kvoncev1.Code_BUSY)
	busy.Tag = sent[0].GetTag()
	e.receive(l, busy, now)
	for len(sent) > 0 {
		sent = e.collect(l, now)
	}
	now = now.Add(time.Second)
	for _, r := range e.collect(l, now) {
		require.True(t, fake.IsKeepalive(r), "only a probe fits")
	}
	next := e.next(l, now)
	require.True(t, next.IsZero() || next.After(now), "%v", next)
}
