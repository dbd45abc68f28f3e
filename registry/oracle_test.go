package registry

import (
	"bytes"
	"slices"
)

// oracle is a reference implementation of the registry that keeps its full history: a plain list of
// all clients, each with all of its decisions. It has no indexes, counters or copies, and scans the
// list for every query. It applies the registry's documented rules literally and in order.
type oracle struct {
	clients []*oracleClient // indexed by client ID minus 1
}

type oracleClient struct {
	id            uint64
	reg           Registration
	ttl, window   uint64
	active, first uint64
	life          lifecycle
	since         uint64 // when the tombstone was created
	reason        Reason
	decided       map[uint64]*oracleResponse
}

// lifecycle is the stage of a client's life cycle.
type lifecycle int

const (
	alive      lifecycle = iota
	tombstoned           // only a tombstone remains
	purged               // neither client nor tombstone remains
)

// oracleResponse is the decision for one sequence number. It is never removed.
type oracleResponse struct {
	first       Decision
	fingerprint Fingerprint
	received    bool // the client selectively acknowledged the response
}

// size returns the quota usage of the response.
func (a *oracleResponse) size() uint64 {
	n := uint64(128)
	switch {
	case a.first.Code == Done && !a.received:
		n += uint64(len(a.first.Bytes))
	case a.first.Code == AnswerTooLarge:
		n += 2 // the encoded limit, which takes 2 bytes in these tests
	}
	return n
}

// bytes returns the count and the quota usage of the client's responses, starting at its first
// outstanding sequence number.
func (c *oracleClient) bytes() (count, sum uint64) {
	for seq, a := range c.decided {
		if c.life == alive && seq >= c.first {
			count, sum = count+1, sum+a.size()
		}
	}
	return count, sum
}

func (o *oracle) bytes() (sum uint64) {
	for _, c := range o.clients {
		_, n := c.bytes()
		sum += n
	}
	return sum
}

func (o *oracle) count(where lifecycle) (n uint64) {
	for _, c := range o.clients {
		if c.life == where {
			n++
		}
	}
	return n
}

func (o *oracle) find(id uint64) *oracleClient {
	if id == 0 || id > uint64(len(o.clients)) {
		return nil
	}
	return o.clients[id-1]
}

func (o *oracle) register(at LogPosition, lim Limits, reg Registration) Decision {
	for _, c := range o.clients {
		if c.life == purged || c.reg.Verifier != reg.Verifier {
			continue
		}
		same := c.reg.Name == reg.Name && c.reg.Ordered == reg.Ordered && (reg.TTL == 0 || reg.TTL == c.ttl)
		if n, _ := c.bytes(); c.life != alive || c.first != 1 || n > 0 || !same {
			return Decision{Code: VerifierUsed, Outcome: Refused}
		}
		c.active = at.Time
		return Decision{Code: Done, Outcome: Applied, Replayed: true, Index: at.Index, Term: at.Term, Client: &Client{ID: c.id}}
	}
	if reg.TTL != 0 && (reg.TTL < lim.MinTTL || reg.TTL > lim.MaxTTL) {
		return Decision{Code: Invalid, Outcome: Refused}
	}
	if o.count(alive) >= lim.MaxClients {
		return Decision{Code: ClientsFull, Outcome: Refused, Limit: lim.MaxClients, RetryAfter: o.nextExpiry(at.Time)}
	}
	ttl := reg.TTL
	if ttl == 0 {
		ttl = lim.DefaultTTL
	}
	c := &oracleClient{id: uint64(len(o.clients)) + 1, reg: reg, ttl: ttl, window: lim.Window, active: at.Time, first: 1,
		decided: map[uint64]*oracleResponse{}}
	o.clients = append(o.clients, c)
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term, Client: &Client{ID: c.id}}
}

func (o *oracle) nextExpiry(now uint64) uint64 {
	next := uint64(1 << 62)
	for _, c := range o.clients {
		if c.life == alive {
			next = min(next, c.active+c.ttl)
		}
	}
	if next == 1<<62 || next < now {
		return 0
	}
	return next - now
}

// openClient applies rules 0 to 2: it validates the request, authenticates the client and records
// its progress. It returns nil and a decision if the request is rejected.
func (o *oracle) openClient(at LogPosition, id uint64, v Verifier, seq uint64, p Progress) (*oracleClient, Decision) {
	if seq == 0 || p.First == 0 || p.First > seq || seq >= 1<<63 {
		return nil, Decision{Code: Invalid, Outcome: Refused}
	}
	c := o.find(id)
	switch {
	case c == nil || c.life == purged:
		return nil, Decision{Code: UnknownClient, Outcome: Unknown}
	case c.reg.Verifier != v:
		return nil, Decision{Code: WrongSecret, Outcome: Refused}
	case c.life == tombstoned:
		return nil, Decision{Code: Expired, Outcome: c.recordedOutcome(seq)}
	}
	c.progress(at, p)
	return c, Decision{}
}

func (c *oracleClient) recordedOutcome(seq uint64) Outcome {
	if seq < c.first {
		return Unknown
	}
	if a := c.decided[seq]; a != nil && a.first.Outcome == Applied {
		return Applied
	}
	return NotApplied
}

func (c *oracleClient) progress(at LogPosition, p Progress) {
	c.active = at.Time
	c.first = max(c.first, p.First)
	for seq, a := range c.decided {
		for _, g := range p.Received {
			if seq >= c.first && g.Low <= seq && seq <= g.High && a.first.Code == Done {
				a.received = true
			}
		}
	}
}

// settled applies rules 3 to 5: it handles requests that are stale, already decided or beyond the
// window.
func (c *oracleClient) settled(seq uint64, f Fingerprint) (Decision, bool) {
	if seq < c.first {
		return Decision{Code: Stale, Outcome: Unknown}, true
	}
	if a := c.decided[seq]; a != nil {
		return a.replay(f), true
	}
	if seq >= c.first+c.window {
		return Decision{Code: WindowExceeded, Outcome: Refused, Limit: c.window}, true
	}
	return Decision{}, false
}

// replay returns the decision for a retry with fingerprint f.
func (a *oracleResponse) replay(f Fingerprint) Decision {
	if a.fingerprint != f {
		return Decision{Code: Reused, Outcome: Unknown}
	}
	d := a.first
	d.Replayed = true
	if a.received {
		d.Code, d.Bytes = AnswerGone, nil
	}
	return d
}

func (c *oracleClient) next() uint64 {
	n := c.first
	for c.decided[n] != nil {
		n++
	}
	return n
}

func (o *oracle) request(at LogPosition, lim Limits, id uint64, v Verifier, seq uint64, p Progress, cmd *fakeCommand) Decision {
	c, d := o.openClient(at, id, v, seq, p)
	if c == nil {
		return d
	}
	if d, ok := c.settled(seq, cmd.fingerprint); ok {
		return d
	}
	if c.reg.Ordered && seq != c.next() {
		return Decision{Code: OutOfOrder, Outcome: Refused, Expected: c.next()}
	}
	a := &oracleResponse{fingerprint: cmd.fingerprint, first: Decision{Code: Done, Outcome: Applied, Bytes: cmd.response, Index: at.Index, Term: at.Term}}
	if cmd.fails {
		a.first.Outcome = NotApplied
	}
	if most := min(lim.ClientResponseBytes, lim.TotalResponseBytes); a.size() > most {
		a.first.Code, a.first.Outcome, a.first.Bytes, a.first.Limit = AnswerTooLarge, NotApplied, nil, most
	}
	_, own := c.bytes()
	if seq != c.first && own+a.size() > lim.ClientResponseBytes {
		return Decision{Code: AnswersFull, Outcome: Refused, Limit: lim.ClientResponseBytes}
	}
	if small := seq == c.first && len(a.first.Bytes) <= 1024; !small && o.bytes()+a.size() > lim.TotalResponseBytes {
		return Decision{Code: AnswersFull, Outcome: Refused, Limit: lim.TotalResponseBytes}
	}
	c.decided[seq] = a
	return a.first
}

func (o *oracle) cancel(at LogPosition, id uint64, v Verifier, seq uint64, p Progress, f Fingerprint) Decision {
	c, d := o.openClient(at, id, v, seq, p)
	if c == nil {
		return d
	}
	if d, ok := c.settled(seq, f); ok {
		return d
	}
	c.decided[seq] = &oracleResponse{fingerprint: f, first: Decision{Code: Cancelled, Outcome: NotApplied, Index: at.Index, Term: at.Term}}
	return c.decided[seq].first
}

func (o *oracle) keepalive(at LogPosition, id uint64, v Verifier, p Progress) Decision {
	c := o.find(id)
	switch {
	case c == nil || c.life == purged:
		return Decision{Code: UnknownClient, Outcome: Unknown}
	case c.reg.Verifier != v:
		return Decision{Code: WrongSecret, Outcome: Refused}
	case c.life == tombstoned:
		return Decision{Code: Expired, Outcome: Unknown}
	case p.First == 0 || p.First >= 1<<63:
		return Decision{Code: Invalid, Outcome: Refused}
	}
	c.progress(at, p)
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term}
}

func (o *oracle) close(at LogPosition, id uint64, v Verifier, first uint64, unresolved bool) Decision {
	c, d := o.openClient(at, id, v, first, Progress{First: first})
	if c == nil {
		if d.Code == Expired {
			d.Outcome = NotApplied
		}
		return d
	}
	if n, _ := c.bytes(); n > 0 || unresolved {
		c.life, c.reason, c.since = tombstoned, ReasonClosed, at.Time
	} else {
		c.life = purged
	}
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term}
}

// tick removes expired items in (deadline, kind, ID) order. It then removes the oldest tombstones
// if their number exceeds the limit.
func (o *oracle) tick(lim Limits, now, budget uint64) {
	for ; budget > 0; budget-- {
		var least *oracleClient
		for _, c := range o.clients {
			if c.life != purged && (least == nil || slices.Compare(c.due(lim), least.due(lim)) < 0) {
				least = c
			}
		}
		if least == nil || least.due(lim)[0] > now {
			break
		}
		if least.life == tombstoned {
			least.life = purged
		} else {
			least.life, least.reason, least.since = tombstoned, ReasonIdle, now
		}
	}
	for ; budget > 0 && o.count(tombstoned) > lim.MaxTombstones; budget-- {
		var oldest *oracleClient
		for _, c := range o.clients {
			if c.life == tombstoned && (oldest == nil || c.since < oldest.since) {
				oldest = c
			}
		}
		oldest.life = purged
	}
}

// due returns the (deadline, kind, ID) expiry key of the client or its tombstone.
func (c *oracleClient) due(lim Limits) []uint64 {
	if c.life == tombstoned {
		return []uint64{c.since + lim.TombstoneRetention, KindTombstone, c.id}
	}
	return []uint64{c.active + c.ttl, KindClient, c.id}
}

// equal reports whether two decisions are equivalent. It compares log positions only for decisions
// in which the registry sets them. For other decisions, the state machine fills in the position
// later.
func (d Decision) equal(other Decision) bool {
	hasPosition := d.Code == Done || d.Code == AnswerGone || d.Code == Cancelled || d.Code == AnswerTooLarge
	if hasPosition && (d.Index != other.Index || d.Term != other.Term) {
		return false
	}
	if (d.Client == nil) != (other.Client == nil) || (d.Client != nil && d.Client.ID != other.Client.ID) {
		return false
	}
	return d.Code == other.Code && d.Outcome == other.Outcome && d.Replayed == other.Replayed &&
		bytes.Equal(d.Bytes, other.Bytes) && d.Expected == other.Expected &&
		d.RetryAfter == other.RetryAfter && d.Limit == other.Limit
}
