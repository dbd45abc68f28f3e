package registry

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvonce/kvonce/internal/state/cow"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestG1G3G4RegistryMatchesReferenceModel sends random calls to the registry and to a reference
// implementation with unbounded history, and compares their decisions and states. It also checks
// that no request takes effect twice.
func TestG1G3G4RegistryMatchesReferenceModel(t *testing.T) {
	seen := map[Code]int{}
	unseen := func() (names []string) {
		for code, name := range codeNames {
			if seen[code] == 0 {
				names = append(names, name)
			}
		}
		return names
	}
	slow.Cover(t, 8, unseen, func() {
		rapid.Check(t, func(t *rapid.T) {
			w := &world{r: New(), o: &oracle{}, lim: testLimits(), term: 1, effects: map[responseKey]int{}, seen: seen}
			w.lim.ClientResponseBytes, w.lim.TotalResponseBytes, w.lim.TombstoneRetention = 600, 1000, 60
			for range rollDie(t, 300, "calls") {
				w.step(t)
			}
			w.compareCopies(t)
		})
	})
}

// rollDie draws a uniformly distributed number in [0, sides). The range generators of package rapid
// are biased toward small values.
func rollDie(t *rapid.T, sides int, label string) int {
	return rapid.SampledFrom(faces[:sides]).Draw(t, label)
}

var faces = func() (f [4096]int) {
	for i := range f {
		f[i] = i
	}
	return f
}()

// world holds a registry, its reference implementation, a clock and a log position.
type world struct {
	r           *Registry
	o           *oracle
	lim         Limits
	time        uint64
	index, term uint64
	effects     map[responseKey]int
	seen        map[Code]int
	copies      []frozen
}

// frozen is a copy of the registry, together with its records at the time of the copy.
type frozen struct {
	r       *Registry
	records [][]byte
}

func (w *world) step(t *rapid.T) {
	w.index++
	switch action := rollDie(t, 20, "action"); {
	case action < 8:
		w.request(t)
	case action < 10:
		w.cancel(t)
	case action < 12:
		w.keepalive(t)
	case action < 14:
		w.register(t)
	case action < 15:
		w.close(t)
	case action < 18:
		w.tick(t)
	default:
		w.disturb(t)
	}
	checkInvariants(t, w.r)
	w.compareStates(t)
}

func (w *world) at() LogPosition { return LogPosition{w.time, w.index, w.term} }

// drawClient draws a client ID and a verifier, which is usually the correct one.
func (w *world) drawClient(t *rapid.T) (uint64, Verifier) {
	id := uint64(rollDie(t, len(w.o.clients)+2, "client"))
	if c := w.o.find(id); c != nil && rollDie(t, 10, "right") > 0 {
		return id, c.reg.Verifier
	}
	return id, verifierOf("wrong")
}

// drawSequence draws a sequence number and progress, usually close to the client's current values.
func (w *world) drawSequence(t *rapid.T, id uint64) (uint64, Progress) {
	first := uint64(1)
	if c := w.o.find(id); c != nil {
		first = c.first
	}
	if rollDie(t, 20, "odd") == 0 {
		first = rapid.SampledFrom([]uint64{0, 1, first + 20, MaxSequence, MaxSequence + 1}).Draw(t, "far")
	}
	p := Progress{First: first + uint64(rollDie(t, 6, "ahead")/4)}
	seq := p.First + uint64(rollDie(t, int(w.lim.Window)+2, "offset")) - 1
	for range rollDie(t, 7, "ranges") - 4 {
		low := first + uint64(rollDie(t, 11, "low")) - 1
		p.Received = append(p.Received, Range{low, low + uint64(rollDie(t, 6, "length")) - 1})
	}
	return seq, p
}

func (w *world) command(t *rapid.T, seq uint64) *fakeCommand {
	text := fmt.Sprint(seq, rollDie(t, 10, "command") == 0)
	size := rapid.SampledFrom([]int{0, 3, 50, 200, 500, 2000}).Draw(t, "size")
	return &fakeCommand{fingerprint: fingerprintOf(text), response: make([]byte, size), fails: rollDie(t, 5, "fails") == 0}
}

func (w *world) requireSameDecision(t *rapid.T, got, want Decision) {
	w.seen[got.Code]++
	require.True(t, got.equal(want), "registry returned %+v, oracle returned %+v", got, want)
}

func (w *world) request(t *rapid.T) {
	id, v := w.drawClient(t)
	seq, p := w.drawSequence(t, id)
	cmd := w.command(t, seq)
	got := request(w.r, w.at(), w.lim, id, v, seq, p, cmd)
	w.requireSameDecision(t, got, w.o.request(w.at(), w.lim, id, v, seq, p, cmd))
	cmd.checkSettled(t)
	w.effects[responseKey{id, seq}] += cmd.kept
	require.LessOrEqual(t, w.effects[responseKey{id, seq}], 1, "request (%d, %d) took effect twice (G1)", id, seq)
	ranNow := got.Outcome == Applied && got.Code == Done && !got.Replayed
	require.Equal(t, ranNow, cmd.kept == 1, "effects must be kept if and only if the request was newly applied")
	w.checkStored(t, id, v, seq, cmd.fingerprint)
}

// checkStored checks that Registry.Stored, which bypasses the log, returns the same decision that
// the request would get through the log.
func (w *world) checkStored(t *rapid.T, id uint64, v Verifier, seq uint64, f Fingerprint) {
	d, ok := w.r.Stored(id, v, seq, func() Fingerprint { return f })
	c := w.o.find(id)
	if c == nil || c.life != alive || c.reg.Verifier != v || seq < c.first || c.decided[seq] == nil ||
		c.decided[seq].received || c.decided[seq].fingerprint != f {
		require.False(t, ok, "only a stored response may be returned without a log entry: %+v", d)
		return
	}
	require.True(t, ok && d.equal(c.decided[seq].replay(f)), "from state %+v, by the log %+v", d, c.decided[seq].replay(f))
}

func (w *world) cancel(t *rapid.T) {
	id, v := w.drawClient(t)
	seq, p := w.drawSequence(t, id)
	f := w.command(t, seq).fingerprint
	w.requireSameDecision(t, cancel(w.r, w.at(), id, v, seq, p, f), w.o.cancel(w.at(), id, v, seq, p, f))
}

func (w *world) keepalive(t *rapid.T) {
	id, v := w.drawClient(t)
	_, p := w.drawSequence(t, id)
	w.requireSameDecision(t, keepalive(w.r, w.at(), id, v, p), w.o.keepalive(w.at(), id, v, p))
}

func (w *world) register(t *rapid.T) {
	reg := Registration{
		Verifier: verifierOf(rapid.SampledFrom([]string{"a", "b", "c", "d", "e", "f"}).Draw(t, "verifier")),
		TTL:      rapid.SampledFrom([]uint64{0, 0, 20, 40, 5, 2000}).Draw(t, "ttl"),
		Ordered:  rollDie(t, 2, "ordered") == 1,
	}
	w.requireSameDecision(t, w.r.Register(w.at(), w.lim, reg), w.o.register(w.at(), w.lim, reg))
}

func (w *world) close(t *rapid.T) {
	id, v := w.drawClient(t)
	_, p := w.drawSequence(t, id)
	unresolved := rollDie(t, 4, "unresolved") == 0
	w.requireSameDecision(t, w.r.Close(w.at(), id, v, p.First, unresolved), w.o.close(w.at(), id, v, p.First, unresolved))
}

func (w *world) tick(t *rapid.T) {
	w.time += uint64(rapid.SampledFrom([]int{0, 1, 5, 10, 30}).Draw(t, "time"))
	budget := uint64(rollDie(t, 5, "budget"))
	removeDue(w.r, w.lim, w.time, budget, func(Due) {})
	w.o.tick(w.lim, w.time, budget)
}

// disturb performs one random action. It either reloads or copies the registry, which must not
// affect decisions, or changes the term or limits for both implementations.
func (w *world) disturb(t *rapid.T) {
	switch rollDie(t, 4, "disturbance") {
	case 0:
		w.r = reload(t, w.r)
	case 1:
		w.copies = append(w.copies, frozen{w.r.Copy(), records(w.r)})
	case 2:
		w.term++
	case 3:
		w.lim.Window = uint64(rollDie(t, 12, "window") + 1)
		w.lim.MaxTombstones = uint64(rollDie(t, 4, "tombstones"))
		w.lim.MaxClients = uint64(rollDie(t, 5, "clients") + 1)
		w.lim.ClientResponseBytes = uint64(200 + rollDie(t, 1300, "client bytes"))
		w.lim.TotalResponseBytes = uint64(200 + rollDie(t, 2800, "total bytes"))
	}
}

func records(r *Registry) (out [][]byte) {
	r.Records(func(kind byte, rec cow.Record) bool {
		out = append(out, rec.Append([]byte{kind}))
		return true
	})
	return out
}

func (w *world) compareStates(t *rapid.T) {
	require.EqualValues(t, w.o.count(alive), w.r.Clients())
	require.EqualValues(t, w.o.count(tombstoned), w.r.Tombstones())
	require.Equal(t, w.o.bytes(), w.r.ResponseBytes())
	for _, want := range w.o.clients {
		got, ok := w.r.Client(want.id)
		require.Equal(t, want.life == alive, ok)
		d, dead := w.r.tombstones.Get(want.id)
		require.Equal(t, want.life == tombstoned, dead)
		if ok {
			n, size := want.bytes()
			require.Equal(t, []uint64{want.first, want.active, want.ttl, want.window, n, size},
				[]uint64{got.First, got.LastActive, got.TTL, got.Window, got.Responses(), got.ResponseBytes()})
		}
		if dead {
			require.Equal(t, []uint64{want.first, want.since, uint64(want.reason)}, []uint64{d.First, d.Since, uint64(d.Reason)})
		}
	}
}

// compareCopies checks that no copy has changed since it was made.
func (w *world) compareCopies(t *rapid.T) {
	for _, f := range w.copies {
		require.Equal(t, f.records, records(f.r))
		checkInvariants(t, f.r)
	}
}
