package kvkafka

import (
	"slices"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// stallTime is how old the oldest record of a full partition must be before the partition is
// paused. A pause discards the partition's fetched records, so it must not happen to a partition
// that is merely busy. Until then, Receive waits instead.
const stallTime = time.Second

// usage is an amount of Run's pending limits.
type usage struct{ records, bytes int }

func (u usage) plus(v usage) usage   { return usage{u.records + v.records, u.bytes + v.bytes} }
func (u usage) minus(v usage) usage  { return usage{u.records - v.records, u.bytes - v.bytes} }
func (u usage) exceeds(v usage) bool { return u.records > v.records || u.bytes > v.bytes }

// sizeOf returns what Run counts toward its limits for a message.
func sizeOf(e *consume.Envelope) usage {
	m := &e.Message
	bytes := len(m.Body) + len(m.Key) + len(m.Fingerprint) + len(m.Entity) + len(m.CorrelationID) +
		len(m.Topic) + len(e.OrderKey)
	for name, values := range m.Headers {
		for _, value := range values {
			bytes += len(name) + len(value)
		}
	}
	return usage{1, bytes}
}

// handOut returns up to limit held records, and pauses the partitions that are stuck. A positive
// delay means that a full partition is not paused, so the caller must not poll. The member calls
// wake when it can hand out more.
func (m *member) handOut(limit int, wake func()) (envelopes []consume.Envelope, delay time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wake = wake
	now := time.Now()
	for _, p := range m.waiting {
		envelopes = slices.Grow(envelopes, min(limit-len(envelopes), len(p.held)))
		for len(envelopes) < limit && m.mayHandOut(p) {
			m.resume(p)
			envelopes = append(envelopes, m.takeHeld(p, now))
		}
		if len(p.held) == 0 || p.paused || len(envelopes) == limit {
			continue
		}
		if left := stallTime - now.Sub(p.oldest().handedOut); left > 0 {
			delay = max(delay, left)
		} else {
			m.pause(p, now)
		}
	}
	m.dropIdle()
	return envelopes, delay
}

// mayHandOut reports whether Run may receive p's next held record. A partition is full when it uses
// more of a limit than is still free, so it always leaves capacity for the others.
func (m *member) mayHandOut(p *partition) bool {
	switch free := m.limit.minus(m.used); {
	case len(p.held) == 0:
		return false
	case p.used.records == 0:
		return true
	case p.paused: // a lower threshold keeps pauses rare
		return !p.used.plus(p.used).exceeds(free)
	case !p.used.exceeds(free):
		return true
	}
	// Low limits must not leave handlers idle.
	return p.used.records < m.concurrency && !p.held[0].hasPredecessor()
}

// hasPredecessor reports whether d would have to wait for an earlier record of its partition.
func (d *delivery) hasPredecessor() bool {
	key, entity := d.envelope.OrderKey, d.envelope.Message.Entity
	for element := d.element.Prev(); element != nil; element = element.Prev() {
		earlier := &element.Value.(*delivery).envelope
		if (key != "" && key == earlier.OrderKey) || (entity != "" && entity == earlier.Message.Entity) {
			return true
		}
	}
	return false
}

func (m *member) takeHeld(p *partition, now time.Time) consume.Envelope {
	d := p.held[0]
	p.held[0], p.held = nil, p.held[1:]
	d.handedOut, p.used, m.used = now, p.used.plus(d.size), m.used.plus(d.size)
	p.handedOut = max(p.handedOut, d.record.Offset+1)
	if p.handedOut-p.committed.inFlight > m.margin/2 {
		m.requestCommit()
	}
	envelope := d.envelope
	envelope.Redelivered = d.record.Offset < p.suspect
	return envelope
}

func (p *partition) oldest() *delivery { return p.unsettled.Front().Value.(*delivery) }

func (m *member) dropIdle() {
	m.waiting = slices.DeleteFunc(m.waiting, func(p *partition) bool { return len(p.held) == 0 })
}

// pause stops fetching p. franz-go discards the records that it has buffered for p, and fetches
// them again later.
func (m *member) pause(p *partition, now time.Time) {
	p.paused = true
	m.kafka.PauseFetchPartitions(map[string][]int32{p.id.topic: {p.id.number}})
	if now.Sub(p.warned) >= time.Minute {
		p.warned = now
		oldest := p.oldest()
		m.logger.Warn("Kafka partition paused at its share of WithMaxPending or WithMaxPendingBytes",
			"topic", p.id.topic, "partition", p.id.number, "records", p.used.records, "bytes", p.used.bytes,
			"oldest_offset", oldest.record.Offset, "key", adapter.HeaderValue(oldest.envelope.Message.Key),
			"correlation", adapter.HeaderValue(oldest.envelope.Message.CorrelationID))
	}
}

func (m *member) resume(p *partition) {
	if p.paused {
		p.paused = false
		m.kafka.ResumeFetchPartitions(map[string][]int32{p.id.topic: {p.id.number}})
	}
}
