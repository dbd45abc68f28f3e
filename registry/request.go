package registry

import (
	"cmp"
	"slices"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Command is the operation that a request executes.
type Command interface {
	// Fingerprint returns a hash of the command and the request's salt.
	Fingerprint() Fingerprint
	// Evaluate runs the command tentatively. It returns Applied or NotApplied, and the response.
	Evaluate() (Outcome, []byte)
	// Keep commits the effects of Evaluate.
	Keep()
	// Discard rolls back the effects of Evaluate.
	Discard()
}

// Progress is a client's acknowledgement of responses.
type Progress struct {
	// First is the first outstanding sequence number. It acknowledges all lower ones.
	First uint64
	// Received selectively acknowledges responses whose sequence numbers are at or above
	// Progress.First.
	Received []Range
}

// Range is an inclusive range of sequence numbers.
type Range struct{ Low, High uint64 }

// OpenClient is a handle for applying one client's requests within one log entry. Call
// [OpenClient.End] before any other use of the registry.
type OpenClient struct {
	r       *Registry
	saved   *Client
	current Client
}

// Session is an alias for OpenClient.
//
// Deprecated: use OpenClient. Elsewhere, "session" means a stream between a client and a node.
type Session = OpenClient

// Open returns a handle for a client. If the client is not registered or the verifier is wrong, it
// returns nil and a decision with the reason. Pass that decision to Verdict for each request.
func (r *Registry) Open(id uint64, v Verifier) (*OpenClient, Decision) {
	if c, ok := r.clients.Get(id); ok {
		if c.Verifier != v {
			return nil, refused(WrongSecret)
		}
		return r.open(c), Decision{}
	}
	t, ok := r.tombstones.Get(id)
	switch {
	case !ok:
		return nil, Decision{Code: UnknownClient, Outcome: Unknown}
	case t.Verifier != v:
		return nil, refused(WrongSecret)
	}
	return nil, Decision{Code: Expired, Outcome: Unknown}
}

func (r *Registry) open(c *Client) *OpenClient { return &OpenClient{r: r, saved: c, current: *c} }

// Verdict returns the decision for one request after [Registry.Open] has failed. For an expired
// client, it takes the outcome from the tombstone.
func (r *Registry) Verdict(at Stamp, opened Decision, id, seq, first uint64) Decision {
	if d, bad := malformed(seq, first); bad {
		return d
	}
	if t, ok := r.tombstones.Get(id); ok && opened.Code == Expired {
		opened.Outcome = t.Verdict(seq)
		if t.Reason == ReasonRestored && seq < t.First { // The client has already acknowledged this request.
			opened.Code = Stale
		}
	}
	opened.Index, opened.Term = at.Index, at.Term
	return opened
}

// malformed reports whether a request's sequence numbers are invalid. If they are, it also returns
// the rejection. This check precedes all others.
func malformed(seq, first uint64) (Decision, bool) {
	bad := seq == 0 || seq > MaxSequence || first == 0 || first > seq
	return refused(Invalid), bad
}

// Request executes a request at most once. In order, it validates the sequence numbers, records
// activity and progress, rejects an acknowledged request, replays a stored response, checks the
// window, checks ordering, and runs the command.
func (o *OpenClient) Request(at Stamp, lim Limits, seq uint64, p Progress, cmd Command) Decision {
	if d, bad := malformed(seq, p.First); bad {
		return d
	}
	o.touch(at)
	o.advance(p)
	if d, decided := o.decideWithoutRunning(at, seq, cmd.Fingerprint()); decided {
		return d
	}
	if o.current.Ordered && seq != o.current.next {
		d := refused(OutOfOrder)
		d.Expected = o.current.next
		return d
	}
	return o.run(at, lim, seq, cmd)
}

// Cancel makes the outcome of a request final. It replays the stored response if there is one, and
// otherwise prevents the request from ever running. Quotas and ordering do not apply to a
// cancellation.
func (o *OpenClient) Cancel(at Stamp, seq uint64, p Progress, f Fingerprint) Decision {
	if d, bad := malformed(seq, p.First); bad {
		return d
	}
	o.touch(at)
	o.advance(p)
	if d, decided := o.decideWithoutRunning(at, seq, f); decided {
		return d
	}
	a := &storedResponse{client: o.current.ID, seq: seq, fingerprint: f, kind: cancelled, outcome: NotApplied, index: at.Index, term: at.Term}
	o.store(a)
	return a.decision()
}

// decideWithoutRunning handles the requests that must not be evaluated: those already acknowledged,
// those with a stored response, and those beyond the window. It reports whether one of these cases
// applies.
func (o *OpenClient) decideWithoutRunning(at Stamp, seq uint64, f Fingerprint) (Decision, bool) {
	if seq < o.current.First {
		return Decision{Code: Stale, Outcome: Unknown, Index: at.Index, Term: at.Term}, true
	}
	if a, ok := o.r.responses.Get(responseKey{o.current.ID, seq}); ok {
		return a.replay(f), true
	}
	if seq-o.current.First >= o.current.Window {
		d := refused(WindowExceeded)
		d.Limit = o.current.Window
		return d, true
	}
	return Decision{}, false
}

// run evaluates the command and stores its response. Limits are checked here, after the duplicate
// check, so that lowering a limit cannot cause the retry of an executed request to be rejected.
func (o *OpenClient) run(at Stamp, lim Limits, seq uint64, cmd Command) Decision {
	outcome, bytes := cmd.Evaluate()
	a := &storedResponse{client: o.current.ID, seq: seq, fingerprint: cmd.Fingerprint(), kind: executed, outcome: outcome,
		index: at.Index, term: at.Term, bytes: bytes}
	if limit := lim.MaxAnswer(); a.size() > limit {
		a.kind, a.outcome, a.bytes = tooLarge, NotApplied, canon.AppendUint(nil, limit)
	}
	if quota := o.exceededQuota(lim, a); quota != 0 {
		cmd.Discard()
		d := refused(AnswersFull)
		d.Limit = quota
		return d
	}
	if a.outcome == Applied {
		cmd.Keep()
	} else {
		cmd.Discard()
	}
	o.store(a)
	return a.decision()
}

// exceededQuota returns the quota that would be exceeded by storing the response, or 0 if the
// response fits. The first outstanding request is exempt from the per-client quota. It is also
// exempt from the total quota if its response is small. Without these exemptions, the client could
// not make progress.
func (o *OpenClient) exceededQuota(lim Limits, a *storedResponse) uint64 {
	first := a.seq == o.current.First
	if o.current.answerBytes+a.size() > lim.ClientAnswerBytes && !first {
		return lim.ClientAnswerBytes
	}
	if o.r.responseBytes+a.size() > lim.TotalAnswerBytes && !(first && len(a.bytes) <= SmallAnswer) {
		return lim.TotalAnswerBytes
	}
	return 0
}

// ResponseSpace returns the length of the longest response that can be stored for a request now, or 0
// if none can. A [Command] whose effects cannot be discarded calls it from Evaluate.
func (o *OpenClient) ResponseSpace(lim Limits, seq uint64) uint64 {
	left := func(quota, used uint64) uint64 { return quota - min(quota, used+AnswerOverhead) }
	total := left(lim.TotalAnswerBytes, o.r.responseBytes)
	if seq == o.current.First {
		return min(max(total, SmallAnswer), left(lim.MaxAnswer(), 0))
	}
	return min(total, left(lim.ClientAnswerBytes, o.current.answerBytes))
}

// Touch records a keep-alive and the client's progress.
func (o *OpenClient) Touch(at Stamp, p Progress) Decision {
	if p.First == 0 || p.First > MaxSequence {
		return refused(Invalid)
	}
	o.touch(at)
	o.advance(p)
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term}
}

// End writes the updated client back to the registry.
func (o *OpenClient) End() {
	if o.current == *o.saved {
		return
	}
	c := o.current
	o.r.clients.Set(c.ID, &c)
	if d := o.saved.deadline(); d != c.deadline() {
		o.r.due.Remove(timedID{d, c.ID})
		o.r.due.Add(timedID{c.deadline(), c.ID})
	}
	o.saved = &c
}

func (o *OpenClient) touch(at Stamp) { o.current.LastActive = at.Time }

// advance applies a client's acknowledgements. It raises the first outstanding sequence number,
// deletes the stored responses below that number, and drops the bytes of selectively acknowledged
// responses.
func (o *OpenClient) advance(p Progress) {
	if p.First > o.current.First {
		o.dropBelow(p.First)
		o.current.First = p.First
		o.current.next = max(o.current.next, p.First)
		o.findNext()
	}
	for _, g := range disjoint(p.Received) {
		o.dropBytes(g)
	}
}

// disjoint returns the ranges sorted and with overlaps removed, so that no stored response is
// visited twice, whatever ranges a client sends. It does not modify its argument.
func disjoint(ranges []Range) (out []Range) {
	byLow := func(a, b Range) int { return cmp.Compare(a.Low, b.Low) }
	if !slices.IsSortedFunc(ranges, byLow) {
		ranges = slices.Clone(ranges)
		slices.SortStableFunc(ranges, byLow)
	}
	var next uint64 // lowest sequence number above all ranges processed so far
	for _, g := range ranges {
		g.Low, g.High = max(g.Low, next), min(g.High, MaxSequence)
		if g.Low <= g.High {
			out = append(out, g)
			next = g.High + 1
		}
	}
	return out
}

func (o *OpenClient) dropBelow(first uint64) {
	for _, a := range o.stored(Range{o.current.First, first - 1}) {
		o.r.responses.Delete(responseKey{a.client, a.seq})
		o.account(-1, a.size())
	}
}

// dropBytes drops the bytes of the stored responses in a range. It keeps their fingerprints and
// outcomes, so that the requests still cannot run again.
func (o *OpenClient) dropBytes(g Range) {
	for _, a := range o.stored(g) {
		if a.dropped || a.kind != executed {
			continue
		}
		stripped := *a
		stripped.bytes, stripped.dropped = nil, true
		o.r.responses.Set(responseKey{a.client, a.seq}, &stripped)
		o.account(-1, a.size())
		o.account(+1, stripped.size())
	}
}

// stored returns the client's stored responses in a range. It iterates over the responses rather
// than over the range, because the window bounds the number of responses, whereas the range may be
// huge.
func (o *OpenClient) stored(g Range) []*storedResponse {
	return o.r.responses.Between(responseKey{o.current.ID, g.Low}, responseKey{o.current.ID, g.High})
}

func (o *OpenClient) store(a *storedResponse) {
	if old, replaced := o.r.responses.Set(responseKey{a.client, a.seq}, a); replaced {
		o.account(-1, old.size())
	}
	o.account(+1, a.size())
	o.findNext()
}

func (o *OpenClient) account(sign int, size uint64) {
	if sign < 0 {
		o.current.answers, o.current.answerBytes, o.r.responseBytes = o.current.answers-1, o.current.answerBytes-size, o.r.responseBytes-size
		return
	}
	o.current.answers, o.current.answerBytes, o.r.responseBytes = o.current.answers+1, o.current.answerBytes+size, o.r.responseBytes+size
}

// findNext advances Client.next past the sequence numbers that have a stored response. It never
// moves backward, so the amortized cost is one step per response.
func (o *OpenClient) findNext() {
	if !o.current.Ordered {
		return
	}
	for {
		if _, ok := o.r.responses.Get(responseKey{o.current.ID, o.current.next}); !ok {
			return
		}
		o.current.next++
	}
}

// replay returns the decision for a retry of the request that produced this stored response. The
// argument f is the fingerprint of the retry.
func (a *storedResponse) replay(f Fingerprint) Decision {
	if f != a.fingerprint {
		return Decision{Code: Reused, Outcome: Unknown, Index: a.index, Term: a.term}
	}
	d := a.decision()
	d.Replayed = true
	return d
}

// decision converts the stored response to a Decision.
func (a *storedResponse) decision() Decision {
	d := Decision{Outcome: a.outcome, Bytes: a.bytes, Index: a.index, Term: a.term}
	switch {
	case a.dropped:
		d.Code = AnswerGone
	case a.kind == cancelled:
		d.Code = Cancelled
	case a.kind == tooLarge:
		d.Code, d.Bytes, d.Limit = AnswerTooLarge, nil, canon.NewReader(a.bytes).Uint()
	default:
		d.Code = Done
	}
	return d
}
