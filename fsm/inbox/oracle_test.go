package inbox

import (
	"cmp"
	"slices"
)

// oracle is a reference implementation of the inbox that keeps its full history: a plain list of
// all messages, each with all of its grants. It has no indexes or counters and scans the list for
// every query. It applies the inbox's documented rules literally and in order.
type oracle struct {
	fence     uint64
	messages  []*messageHistory
	entities  []*Entity
	letters   []*DeadLetter
	consumers map[ConsumerKey]*Consumer
	stops     []Key
}

// messageHistory is the history of a message, from the first use of its key until it expires.
type messageHistory struct {
	call       Call
	grants     []*grantRecord
	fence      uint64 // fencing token of the last grant, or of the call that revoked that grant
	end        Status // Processed, StaleMessage or UncertainMessage; 0 while unfinished
	released   bool   // the last grant was released
	since      uint64
	result     string
	resultGone bool // the result was dropped
	expired    bool
	anyContent bool // the message was resolved without a record
	leaseEnded bool // the lease of an uncertain message has expired
}

// grantRecord describes one grant and its possible side effects.
type grantRecord struct {
	owner           [16]byte
	until           uint64
	external, clean bool // clean is true if nothing was sent downstream
	window          uint64
	time, wall      uint64
	alone, lost     bool // lost is true if another worker took the grant over
}

func (o *oracle) find(k Key) *messageHistory {
	for _, m := range o.messages {
		if m.call.Key == k && !m.expired {
			return m
		}
	}
	return nil
}

func (m *messageHistory) last() *grantRecord {
	if len(m.grants) == 0 {
		return &grantRecord{}
	}
	return m.grants[len(m.grants)-1]
}

// grantsSinceFirstSend returns all grants, starting with the first one that may have sent a
// downstream request.
func (m *messageHistory) grantsSinceFirstSend() []*grantRecord {
	i := slices.IndexFunc(m.grants, func(g *grantRecord) bool { return g.external && !g.clean })
	if i < 0 {
		return nil
	}
	return m.grants[i:]
}

// withinWindow reports whether a lease that starts now would end within the downstream idempotency
// window.
func (m *messageHistory) withinWindow(at Moment, lim *Limits, lease, span uint64) bool {
	all := m.grantsSinceFirstSend()
	for _, g := range all {
		span = min(span, g.window)
	}
	return at.Wall+lease+lim.MaxSkew <= all[0].wall+span && at.Time+lease <= all[0].time+span
}

func (m *messageHistory) response(s Status) Response {
	a := Response{Status: s, Fence: m.fence, Attempts: uint64(len(m.grants)), Since: m.since}
	switch {
	case s == Processed && m.resultGone:
		a.Status = DuplicateResultGone
	case s == Processed:
		a.Status, a.Result = Duplicate, []byte(m.result)
	case s == Granted:
		a.Until = m.last().until
		if m.last().external {
			a.Downstream = m.call.Key.Downstream()
		}
		for _, g := range m.grants {
			if g.lost {
				a.LostGrants++
			}
			if g.lost && g.alone {
				a.Crashes++
			}
		}
	case s == InProgressMessage:
		a.Until = m.last().until
	}
	return a
}

// replay responds to a delivery of a message that must not run again. For a finished message, the
// response includes the time at which its key expires.
func (o *oracle) replay(m *messageHistory) Response {
	a := m.response(m.end)
	if m.end != UncertainMessage {
		a.Until = m.since + o.consumers[m.call.ConsumerKey].Retention
	}
	return a
}

// isSuperseded reports whether another message for the same entity was already applied with the
// same or a higher sequence number.
func (o *oracle) isSuperseded(c *Call) bool {
	return slices.ContainsFunc(o.entities, func(e *Entity) bool {
		return e.ConsumerKey == c.ConsumerKey && e.Entity == c.Entity && e.Sequence >= c.Sequence && e.Message != c.Message
	})
}

func (o *oracle) advanceEntity(c *Call, now uint64) {
	for i, e := range o.entities {
		if e.ConsumerKey == c.ConsumerKey && e.Entity == c.Entity {
			if e.Sequence <= c.Sequence {
				o.entities[i] = &Entity{c.ConsumerKey, c.Entity, c.Sequence, c.Message, now}
			}
			return
		}
	}
	if c.Entity != "" {
		o.entities = append(o.entities, &Entity{c.ConsumerKey, c.Entity, c.Sequence, c.Message, now})
	}
}

func (m *messageHistory) leased(at Moment) bool {
	return !m.expired && m.end == 0 && !m.released && at.Time < m.last().until
}

// holds reports whether c repeats the Begin call that got the current grant.
func (m *messageHistory) holds(at Moment, lim *Limits, c *Call) bool {
	g := m.last()
	return m.leased(at) && c.Kind == Begin && g.owner == c.Owner && m.call.Fingerprint == c.Fingerprint &&
		(m.grantsSinceFirstSend() == nil || g.window == 0 || m.withinWindow(at, lim, 0, g.window))
}

// wait asks for a later delivery of a message, whose history may be nil.
func (m *messageHistory) wait(until uint64) Response {
	a := cmp.Or(m, &messageHistory{}).response(InProgressMessage)
	a.Until = until
	return a
}

// entityLeasedUntil returns the end of the first lease that work on c's entity must wait for, or 0.
func (o *oracle) entityLeasedUntil(at Moment, lim *Limits, c *Call, external bool) uint64 {
	var ends []uint64
	for _, m := range o.messages {
		if m.leased(at) && m.call.ConsumerKey == c.ConsumerKey && m.call.Entity == c.Entity && (external || m.last().external) {
			ends = append(ends, m.last().until)
		}
	}
	if !lim.TrackLeases || c.Entity == "" || len(ends) == 0 {
		return 0
	}
	return slices.Min(ends)
}

// stop handles Stop and Unstop.
func (o *oracle) stop(lim *Limits, c *Call) (Response, Code) {
	switch m := o.find(c.Key); {
	case c.Kind == Unstop:
		o.unstop(c.Key)
	case m != nil && (m.end == Processed || m.end == StaleMessage):
		return Response{}, NotResolvable
	case !slices.Contains(o.stops, c.Key):
		if code := o.addConsumer(lim, c); code != 0 {
			return Response{}, code
		}
		o.fence++
		o.stops = append(o.stops, c.Key)
	}
	return Response{Status: Changed}, 0
}

func (o *oracle) unstop(k Key) {
	o.stops = slices.DeleteFunc(o.stops, func(s Key) bool { return s == k })
	o.sweep()
}

// deliver handles Process and Begin.
func (o *oracle) deliver(at Moment, lim *Limits, c *Call) (Response, Code) {
	m := o.find(c.Key)
	lease := cmp.Or(c.Lease, lim.Lease)
	if m != nil && m.holds(at, lim, c) {
		return m.response(Granted), 0
	}
	if slices.Contains(o.stops, c.Key) {
		a := m.wait(at.Time + stopPollDelay)
		a.Stopped = true
		return a, 0
	}
	if m == nil && slices.ContainsFunc(o.letters, func(d *DeadLetter) bool { return d.Key == c.Key && d.Fingerprint == c.Fingerprint }) {
		return o.conflict(at, lim, c, &messageHistory{})
	}
	if m != nil {
		switch {
		case m.call.Fingerprint != c.Fingerprint && !m.anyContent:
			return o.conflict(at, lim, c, m)
		case m.end != 0:
			return o.replay(m), 0
		case m.leased(at):
			return m.response(InProgressMessage), 0
		case m.grantsSinceFirstSend() != nil && !c.External:
			return m.response(UncertainMessage), 0
		}
	}
	if until := o.entityLeasedUntil(at, lim, c, c.External); until > 0 && !o.isSuperseded(c) && lease <= lim.MaxLease {
		return m.wait(until), 0
	}
	pending := m != nil && m.grantsSinceFirstSend() != nil
	switch {
	case o.isSuperseded(c) && pending, c.External && pending && !o.isSuperseded(c) && lease <= lim.MaxLease && !m.withinWindow(at, lim, lease, c.IdempotencyWindow):
		m.end, m.since = UncertainMessage, at.Time
		return m.response(UncertainMessage), 0
	case o.isSuperseded(c):
	case lease > lim.MaxLease:
		return Response{}, Invalid
	case c.External && !pending && c.IdempotencyWindow != 0 && c.IdempotencyWindow < max(2*lim.MaxSkew, lease+lim.MaxSkew):
		return Response{}, SpanTooShort
	case c.External && !pending && c.IdempotencyWindow != 0 && at.Wall+lease+lim.MaxSkew > at.EntryWall+c.IdempotencyWindow:
		return Response{}, ClockBehind
	}
	if m == nil {
		if code := o.admit(lim, c); code != 0 {
			return Response{}, code
		}
		m = &messageHistory{}
		o.messages = append(o.messages, m)
	} else if c.Entity != m.call.Entity && !o.entityFits(lim, c) {
		return Response{}, Full
	}
	if lim.TrackLeases && len(m.grants) > 0 && !m.released && m.last().owner != c.Owner {
		m.last().lost = true
	}
	return o.take(at, c, m, lease), 0
}

// take marks a delivered message as stale, processes it or grants it.
func (o *oracle) take(at Moment, c *Call, m *messageHistory, lease uint64) Response {
	known := m.call.Message != ""
	m.call, m.since, m.released, m.leaseEnded = *c, at.Time, false, false
	switch {
	case o.isSuperseded(c):
		m.end = StaleMessage
		return m.response(StaleMessage)
	case c.Kind == Process:
		if known {
			o.fence++
			m.fence = o.fence
		}
		return o.finish(at, c, m)
	}
	o.fence++
	m.fence = o.fence
	m.grants = append(m.grants, &grantRecord{c.Owner, at.Time + lease, c.External, false, c.IdempotencyWindow, at.Time, at.EntryWall, c.Alone, false})
	return m.response(Granted)
}

// finish marks a message as processed.
func (o *oracle) finish(at Moment, c *Call, m *messageHistory) Response {
	m.end, m.since, m.result = Processed, at.Time, string(c.Result)
	o.advanceEntity(&m.call, at.Time)
	o.unstop(m.call.Key)
	a := m.response(Processed)
	a.Status = Processed
	return a
}

func (o *oracle) admit(lim *Limits, c *Call) Code {
	alive := uint64(0)
	for _, m := range o.messages {
		if !m.expired {
			alive++
		}
	}
	if alive >= lim.Records || !o.entityFits(lim, c) {
		return Full
	}
	return o.addConsumer(lim, c)
}

func (o *oracle) addConsumer(lim *Limits, c *Call) Code {
	if o.consumers[c.ConsumerKey] == nil {
		if uint64(len(o.consumers)) >= lim.Consumers {
			return Full
		}
		o.consumers[c.ConsumerKey] = &Consumer{c.ConsumerKey, RetentionPeriods{lim.Retention, lim.Retention, 0, lim.Retention}, false}
	}
	return 0
}

func (o *oracle) entityFits(lim *Limits, c *Call) bool {
	return c.Entity == "" || uint64(len(o.entities)) < lim.Entities ||
		slices.ContainsFunc(o.entities, func(e *Entity) bool { return e.ConsumerKey == c.ConsumerKey && e.Entity == c.Entity })
}

func (o *oracle) conflict(at Moment, lim *Limits, c *Call, m *messageHistory) (Response, Code) {
	a := m.response(Conflict)
	a.WantsPayload = true
	for _, d := range o.letters {
		if d.Key == c.Key && d.Fingerprint == c.Fingerprint {
			d.Count++
			d.Last = at.Time
			return a, 0
		}
	}
	if uint64(len(o.letters)) >= lim.Letters {
		return Response{}, Full
	}
	o.letters = append(o.letters, &DeadLetter{Key: c.Key, Fingerprint: c.Fingerprint, Count: 1, First: at.Time, Last: at.Time})
	return a, 0
}

// useGrant handles the calls that need a grant: Extend, Complete and Abandon.
func (o *oracle) useGrant(at Moment, lim *Limits, c *Call) (Response, Code) {
	m := o.find(c.Key)
	switch {
	case m == nil:
		return Response{Status: Fenced}, 0
	case m.fence != c.Fence:
		return m.response(Fenced), 0
	case m.end != 0 && (m.end != UncertainMessage || c.Kind == Extend):
		return o.replay(m), 0
	case m.released && c.Kind == Abandon:
		return m.response(Abandoned), 0
	case m.released:
		return m.response(Fenced), 0
	}
	switch c.Kind {
	case Extend:
		return o.extend(at, lim, c, m)
	case Abandon:
		return o.abandon(at, c, m), 0
	}
	if !o.isSuperseded(&m.call) {
		return o.finish(at, c, m), 0
	}
	if m.end == 0 {
		m.end, m.since = StaleMessage, at.Time
		if m.grantsSinceFirstSend() != nil {
			m.end = UncertainMessage
		} else {
			o.unstop(c.Key)
		}
	}
	return m.response(m.end), 0
}

func (o *oracle) extend(at Moment, lim *Limits, c *Call, m *messageHistory) (Response, Code) {
	lease, g := cmp.Or(c.Lease, lim.Lease), m.last()
	if lease > lim.MaxLease {
		return Response{}, Invalid
	}
	stopped := slices.Contains(o.stops, c.Key)
	overtaken := lim.TrackLeases && !m.leased(at) &&
		(o.entityLeasedUntil(at, lim, &m.call, g.external) > 0 || (g.external && o.isSuperseded(&m.call)))
	if stopped || overtaken || (g.external && m.grantsSinceFirstSend()[0].window != 0 && !m.withinWindow(at, lim, lease, g.window)) {
		a := m.response(InProgressMessage)
		a.Status, a.Stopped = NotExtended, stopped
		return a, 0
	}
	g.until = max(g.until, at.Time+lease)
	return m.response(Granted), 0
}

func (o *oracle) abandon(at Moment, c *Call, m *messageHistory) Response {
	g := m.last()
	earlier := len(m.grantsSinceFirstSend()) > 1
	switch {
	case g.external && (!c.NotSent || (earlier && m.end == UncertainMessage)):
		if m.end == 0 {
			m.end, m.since = UncertainMessage, at.Time
		}
		return m.response(UncertainMessage)
	case c.NotSent:
		g.clean = true
	}
	m.end, m.released, m.since = 0, true, at.Time
	return m.response(Abandoned)
}

// resolve applies an operator's verdict to an uncertain or stopped message.
func (o *oracle) resolve(at Moment, c *Call) (Response, Code) {
	m, stopped := o.find(c.Key), slices.Contains(o.stops, c.Key)
	switch {
	case m == nil && !stopped:
		return Response{}, NotFound
	case m == nil && c.Verdict == WasNotApplied:
		o.unstop(c.Key)
		return Response{Status: Changed}, 0
	case m == nil:
		m = &messageHistory{call: Call{Key: c.Key}, anyContent: true}
		o.messages = append(o.messages, m)
	case m.end != UncertainMessage && (m.end != 0 || (m.grantsSinceFirstSend() == nil && !stopped)), at.Time < m.last().until:
		return Response{}, NotResolvable
	}
	o.fence++
	m.fence, m.since = o.fence, at.Time
	if c.Verdict == WasApplied {
		o.finish(at, c, m)
	} else {
		m.end, m.released = 0, true
		for _, g := range m.grants {
			g.clean, g.lost = true, false
		}
		o.unstop(c.Key)
	}
	return Response{Status: Changed, Fence: m.fence, Attempts: uint64(len(m.grants)), Since: at.Time}, 0
}

// declare sets a consumer's retention periods, or resets them to the defaults.
func (o *oracle) declare(lim *Limits, c *Call) (Response, Code) {
	old := o.consumers[c.ConsumerKey]
	if c.Declared && old == nil && uint64(len(o.consumers)) >= lim.Consumers {
		return Response{}, Full
	}
	if c.Declared {
		o.consumers[c.ConsumerKey] = &Consumer{c.ConsumerKey, c.Periods, true}
	} else if old != nil {
		o.consumers[c.ConsumerKey] = &Consumer{c.ConsumerKey, RetentionPeriods{lim.Retention, lim.Retention, 0, lim.Retention}, false}
	}
	o.sweep()
	return Response{Status: Changed}, 0
}

// item is a pending expiry: a deadline and the action to perform at that time.
type item struct {
	deadline, kind uint64
	ConsumerKey
	id string
	do func()
}

// due lists all pending expiries.
func (o *oracle) due(now uint64) (all []item) {
	for _, m := range o.messages {
		if m.expired {
			continue
		}
		s, k, until := o.consumers[m.call.ConsumerKey], m.call.Key, m.last().until
		expire := func() { m.expired = true }
		switch {
		case m.end == UncertainMessage && !m.leaseEnded:
			all = append(all, item{until, KindExternal, k.ConsumerKey, k.Message, func() { m.leaseEnded = true }})
		case m.end == UncertainMessage:
		case m.end == 0 && m.grantsSinceFirstSend() != nil:
			span := m.grantsSinceFirstSend()[0].window
			for _, g := range m.grantsSinceFirstSend() {
				span = min(span, g.window)
			}
			all = append(all, item{max(until, m.grantsSinceFirstSend()[0].time+span), KindExternal, k.ConsumerKey, k.Message, func() { m.end, m.since, m.leaseEnded = UncertainMessage, now, true }})
		case m.end == 0 && !m.released:
			all = append(all, item{until + s.Retention, KindRecord, k.ConsumerKey, k.Message, expire})
		case m.end == Processed && !m.resultGone: // if the key and the result are both due, they expire together
			all = append(all, item{m.since + s.ResultRetention, KindResult, k.ConsumerKey, k.Message, func() {
				m.resultGone, m.expired = true, m.since+s.Retention <= now
			}})
		default:
			all = append(all, item{m.since + s.Retention, KindRecord, k.ConsumerKey, k.Message, expire})
		}
	}
	for _, e := range o.entities {
		all = append(all, item{e.Since + o.consumers[e.ConsumerKey].EntityRetention, KindEntity, e.ConsumerKey, e.Entity, func() {
			o.entities = slices.DeleteFunc(o.entities, func(x *Entity) bool { return x == e })
		}})
	}
	return all
}

// tick performs the expiries that are due, up to the given budget, in (deadline, kind, ID) order.
func (o *oracle) tick(now uint64, budget int) {
	for range budget {
		all := o.due(now)
		if len(all) == 0 {
			return
		}
		first := slices.MinFunc(all, func(a, b item) int {
			return cmp.Or(cmp.Compare(a.deadline, b.deadline), cmp.Compare(a.kind, b.kind), cmp.Compare(a.Name, b.Name), cmp.Compare(a.id, b.id))
		})
		if first.deadline > now {
			return
		}
		first.do()
		o.sweep()
	}
}

// sweep deletes undeclared consumers that have no messages, entities, dead letters or stops.
func (o *oracle) sweep() {
	for k, c := range o.consumers {
		used := slices.ContainsFunc(o.messages, func(m *messageHistory) bool { return !m.expired && m.call.ConsumerKey == k }) ||
			slices.ContainsFunc(o.entities, func(e *Entity) bool { return e.ConsumerKey == k }) ||
			slices.ContainsFunc(o.letters, func(d *DeadLetter) bool { return d.ConsumerKey == k }) ||
			slices.ContainsFunc(o.stops, func(s Key) bool { return s.ConsumerKey == k })
		if !used && !c.Declared {
			delete(o.consumers, k)
		}
	}
}
