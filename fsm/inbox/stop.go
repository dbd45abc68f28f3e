package inbox

import (
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
)

const (
	// MaxStops is the quota for stopped messages. It is separate from the other quotas, so that an
	// operator can stop a message while the inbox is full.
	MaxStops = 10_000
	// stopPollDelay is how long a worker is asked to wait for a stopped message, in milliseconds.
	stopPollDelay = 5000
)

// StopRecord is an operator's hold on a message key. It is separate from the message's record,
// which may not exist yet and may expire first. A stop itself never expires.
type StopRecord struct {
	Key
	Reason string
	// Since is the cluster time of the stop.
	Since uint64
	// Serial comes from the fencing token counter, and distinguishes the stop from earlier ones.
	Serial uint64
}

// Append appends the canonical encoding of the stop.
func (s *StopRecord) Append(b []byte) []byte {
	return canon.AppendUint(canon.AppendUint(canon.AppendBytes(s.Key.append(b), s.Reason), s.Since), s.Serial)
}

func decodeStop(r *canon.Reader) *StopRecord {
	return &StopRecord{Key: decodeKey(r), Reason: string(r.Bytes(maxLabelBytes)), Since: r.Uint(), Serial: r.Uint()}
}

func (s *StopRecord) size() uint64 {
	return Overhead + uint64(len(s.Name)+len(s.Message)+len(s.Reason))
}

// Stopped returns the stop that holds a message.
func (b *Inbox) Stopped(k Key) (*StopRecord, bool) {
	if b.stops.Len() == 0 {
		return nil, false
	}
	return b.stops.Get(k)
}

// Stops calls f for each of a consumer's stops in key order, until f returns false. It starts after
// the given message key.
func (b *Inbox) Stops(c ConsumerKey, after string, f func(*StopRecord) bool) {
	b.stops.Ascend(Key{c, after + "\x00"}, func(s *StopRecord) bool { return s.ConsumerKey == c && f(s) })
}

// stop evaluates a Stop call. It leaves the lease as it is: the holder relies on the lease until it
// ends, so a shorter one would let an operator resolve a message that is still being sent.
func (x *call) stop() Decision {
	if r, ok := x.b.record(&x.Key); ok && r.State.finished() {
		return reject(&Problem{NotResolvable, 0, DetailFinished})
	}
	if _, stopped := x.b.Stopped(x.Key); stopped {
		return respond(Response{Status: Changed})
	}
	if x.b.stops.Len() >= MaxStops {
		return reject(&Problem{Full, MaxStops, DetailStops})
	}
	c := Change{fence: x.b.fence + 1}
	c.stop = &StopRecord{Key: x.Key, Reason: x.Reason, Since: x.at.Time, Serial: c.fence}
	if p := x.ensureConsumer(&c); p != nil {
		return reject(p)
	}
	return respond(Response{Status: Changed}).with(c)
}

func (x *call) unstop() Decision {
	s, _ := x.b.Stopped(x.Key)
	return respond(Response{Status: Changed}).with(Change{unstop: s})
}

// decideStopped makes a delivery of a stopped message wait, whatever its fingerprint. A dead
// message does not wait, because it cannot run until it is retried.
func (x *call) decideStopped(r *Record) (Decision, bool) {
	if _, stopped := x.b.Stopped(x.Key); !stopped || (r != nil && r.State.terminal()) {
		return Decision{}, false
	}
	a := waitResponse(r, x.at.Time+stopPollDelay)
	a.Stopped = true
	return respond(a), true
}

// resolveUnrecorded applies a verdict to a stopped message that has no record. The operator names
// no fingerprint, so the verdict covers any, unless a dead letter shows which one is retried or
// is to be rejected permanently.
func (x *call) resolveUnrecorded(s *StopRecord) Decision {
	if x.Verdict == WasNotApplied {
		return x.unstop()
	}
	r := &Record{Key: x.Key, Created: x.at.Time, AnyFingerprint: true}
	if d := x.pendingLetter(); d != nil && (d.Retried || (x.Verdict == GivenUp && !d.unclaimed())) {
		r.Fingerprint, r.AnyFingerprint = d.Fingerprint, false
	}
	return x.applyVerdict(r, s)
}

// resolveDead applies a verdict to a stopped message that is already dead, for example because its
// holder gave up. Only a retry readmits it, and a dead letter that cannot be retried must stay so.
// In those cases the verdict only ends the stop.
func (x *call) resolveDead(r *Record, s *StopRecord) Decision {
	d, ok := x.b.letters.Get(letterKey{x.Key, r.Fingerprint})
	if x.Verdict == WasApplied || (x.Verdict == GivenUp && ok && d.open()) {
		return x.applyVerdict(r, s)
	}
	return x.unstop()
}

// unclaimedLetter returns the dead letter for a message that is rejected before its first delivery.
// It returns nil if that would replace another dead letter.
func (x *call) unclaimedLetter() *DeadLetter {
	if _, taken := x.b.letters.Get(letterKey{Key: x.Key}); taken {
		return nil
	}
	return &DeadLetter{Key: x.Key, Reason: ReasonResolved, Text: x.Reason, First: x.at.Time, Last: x.at.Time,
		NeverSent: true, Serial: x.newSerial()}
}

// unclaimed reports whether the dead letter still waits for the first delivery of its message.
func (d *DeadLetter) unclaimed() bool { return d.Count == 0 }

// decideResolvedUnseen responds to a delivery of a message that was resolved without a record.
func (x *call) decideResolvedUnseen(r *Record) Decision {
	if r.State == Dead {
		if d, ok := x.claimLetter(r); ok {
			return d
		}
	}
	return x.replay(r)
}

// claimLetter gives the delivery's fingerprint and payload to an unclaimed dead letter, and to the
// dead record r unless that has expired. From then on, they behave like any other.
func (x *call) claimLetter(r *Record) (Decision, bool) {
	d, ok := x.b.letters.Get(letterKey{Key: x.Key})
	if !ok || !d.unclaimed() {
		return Decision{}, false
	}
	var c Change
	if x.Fingerprint != "" {
		if _, hasOwn := x.b.letters.Get(letterKey{x.Key, x.Fingerprint}); hasOwn {
			return Decision{}, false
		}
		c.discard = &letterKey{Key: x.Key}
	}
	claimed := &Record{}
	if r != nil {
		*claimed = *r
		c.record = claimed
	}
	claimed.Fingerprint, claimed.AnyFingerprint = x.Fingerprint, false
	next := *d
	next.Fingerprint = x.Fingerprint
	return x.writeDeadLetter(next, claimed, responseFor(DeadMessage, claimed), c), true
}

func (b *Inbox) addStop(s *StopRecord) {
	b.stops.Set(s.Key, s)
	b.accountStop(s, 1)
}

func (b *Inbox) removeStop(k Key) {
	if s, ok := b.Stopped(k); ok {
		b.stops.Delete(k)
		b.accountStop(s, -1)
	}
}

func (b *Inbox) loadStop(s *StopRecord) error {
	if err := b.bindConsumer(&s.ConsumerKey, s.Since); err != nil {
		return err
	}
	if s.Message == "" || s.Scope != ScopeUser || s.Serial == 0 || s.Serial > b.fence {
		return fmt.Errorf("stop of message %q of consumer %q is invalid", s.Message, s.Name)
	}
	if !b.stops.Push(s.Key, s) {
		return fmt.Errorf("stop of message %q of consumer %q is duplicated or out of order", s.Message, s.Name)
	}
	b.accountStop(s, 1)
	return nil
}
