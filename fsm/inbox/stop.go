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
func (d *decider) stop() Decision {
	if record, ok := d.inbox.record(&d.call.Key); ok && record.State.finished() {
		return reject(&Problem{NotResolvable, 0, DetailFinished})
	}
	if _, stopped := d.inbox.Stopped(d.call.Key); stopped {
		return respond(Response{Status: Changed})
	}
	if d.inbox.stops.Len() >= MaxStops {
		return reject(&Problem{Full, MaxStops, DetailStops})
	}
	change := Change{fence: d.nextFence()}
	change.stop = &StopRecord{Key: d.call.Key, Reason: d.call.Reason, Since: d.at.Time, Serial: change.fence}
	if problem := d.ensureConsumer(&change); problem != nil {
		return reject(problem)
	}
	return respond(Response{Status: Changed}).with(change)
}

func (d *decider) unstop() Decision {
	stop, _ := d.inbox.Stopped(d.call.Key)
	return respond(Response{Status: Changed}).with(Change{unstop: stop})
}

// decideStopped makes a delivery of a stopped message wait, whatever its fingerprint. A dead
// message does not wait, because it cannot run until it is retried.
func (d *decider) decideStopped(record *Record) (Decision, bool) {
	if _, stopped := d.inbox.Stopped(d.call.Key); !stopped || (record != nil && record.State.terminal()) {
		return Decision{}, false
	}
	response := waitResponse(record, d.at.Time+stopPollDelay)
	response.Stopped = true
	return respond(response), true
}

// resolveUnrecorded applies a verdict to a stopped message that has no record. The operator names
// no fingerprint, so the verdict covers any, unless a dead letter shows which one is retried or
// is to be rejected permanently.
func (d *decider) resolveUnrecorded(stop *StopRecord) Decision {
	if d.call.Verdict == WasNotApplied {
		return d.unstop()
	}
	record := &Record{Key: d.call.Key, Created: d.at.Time, AnyFingerprint: true}
	if letter := d.pendingLetter(); letter != nil {
		rejectsKnownBody := d.call.Verdict == GivenUp && !letter.unclaimed()
		if letter.Retried || rejectsKnownBody {
			record.Fingerprint = letter.Fingerprint
			record.AnyFingerprint = false
		}
	}
	return d.applyVerdict(record, stop)
}

// resolveDead applies a verdict to a stopped message that is already dead, for example because its
// holder gave up. Only a retry readmits it, and a dead letter that cannot be retried must stay so.
// In those cases the verdict only ends the stop.
func (d *decider) resolveDead(record *Record, stop *StopRecord) Decision {
	letter, ok := d.inbox.letters.Get(letterKey{d.call.Key, record.Fingerprint})
	if d.call.Verdict == WasApplied || (d.call.Verdict == GivenUp && ok && letter.open()) {
		return d.applyVerdict(record, stop)
	}
	return d.unstop()
}

// unclaimedLetter returns the dead letter for a message that is rejected before its first delivery.
// It returns nil if that would replace another dead letter.
func (d *decider) unclaimedLetter() *DeadLetter {
	if _, taken := d.inbox.letters.Get(letterKey{Key: d.call.Key}); taken {
		return nil
	}
	return &DeadLetter{
		Key:       d.call.Key,
		Reason:    ReasonResolved,
		Text:      d.call.Reason,
		First:     d.at.Time,
		Last:      d.at.Time,
		NeverSent: true,
		Serial:    d.newSerial(),
	}
}

// unclaimed reports whether the dead letter still waits for the first delivery of its message.
func (d *DeadLetter) unclaimed() bool { return d.Count == 0 }

// decideResolvedUnseen responds to a delivery of a message that was resolved without a record.
func (d *decider) decideResolvedUnseen(record *Record) Decision {
	if record.State == Dead {
		if decision, ok := d.claimLetter(record); ok {
			return decision
		}
	}
	return d.replay(record)
}

// claimLetter gives the delivery's fingerprint and payload to an unclaimed dead letter, and to the
// dead record unless that has expired. From then on, they behave like any other.
func (d *decider) claimLetter(record *Record) (Decision, bool) {
	letter, ok := d.inbox.letters.Get(letterKey{Key: d.call.Key})
	if !ok || !letter.unclaimed() {
		return Decision{}, false
	}
	var change Change
	if d.call.Fingerprint != "" {
		if _, hasOwn := d.inbox.letters.Get(letterKey{d.call.Key, d.call.Fingerprint}); hasOwn {
			return Decision{}, false
		}
		change.discard = &letterKey{Key: d.call.Key}
	}
	claimed := &Record{}
	if record != nil {
		*claimed = *record
		change.record = claimed
	}
	claimed.Fingerprint, claimed.AnyFingerprint = d.call.Fingerprint, false
	next := *letter
	next.Fingerprint = d.call.Fingerprint
	return d.writeDeadLetter(next, claimed, responseFor(DeadMessage, claimed), change), true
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
