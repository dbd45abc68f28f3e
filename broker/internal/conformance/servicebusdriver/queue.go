package servicebusdriver

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf16"

	"github.com/Azure/go-amqp"
)

const (
	maxMessageBytes    = 256 << 10
	maxPropertiesBytes = 64 << 10
	maxSessionID       = 128
	deadSuffix         = "/$deadletterqueue"
	subscriptions      = "/subscriptions/"
)

// Entity has the settings of a queue or subscription. Zero values select the service's defaults.
type Entity struct {
	LockDuration       time.Duration
	MaxDeliveryCount   uint32
	RequiresSession    bool
	DuplicateDetection bool
	// Partition becomes the top 16 bits of each sequence number, as in a partitioned entity.
	Partition int64
}

type queue struct {
	Entity
	dead      *queue    // nil for a dead-letter queue
	messages  []*stored // by sequence number
	locks     map[amqp.UUID]*stored
	consumers []*link
	seen      map[string]bool // message IDs
	last      int64
}

type stored struct {
	amqp.Message
	number      int64
	enqueued    time.Time
	failures    uint32
	holder      *connection // nil unless the message is locked
	token       amqp.UUID
	lockedUntil time.Time
}

func newQueue(e Entity, dead *queue) *queue {
	return &queue{Entity: e, dead: dead, locks: map[amqp.UUID]*stored{}, seen: map[string]bool{}}
}

func (s *Server) destinations(path string) (queues []*queue) {
	for name, q := range s.queues {
		if target, _, _ := strings.Cut(name, subscriptions); target == path && q.dead != nil {
			queues = append(queues, q)
		}
	}
	return queues
}

func (s *Server) publish(path string, payload []byte, batch bool) *refusal {
	if len(payload) > maxMessageBytes {
		return tooLarge
	}
	parts := [][]byte{payload}
	if batch {
		parts = unmarshal(payload).Data
	}
	var messages []*amqp.Message
	for _, part := range parts {
		m := unmarshal(part)
		if !fits(m.ApplicationProperties) {
			return unexplained
		}
		m.Properties = cmp.Or(m.Properties, &amqp.MessageProperties{})
		if m.Properties.MessageID == nil {
			m.Properties.MessageID = rand.Text()
		}
		if session := m.Properties.GroupID; session != nil && len(utf16.Encode([]rune(*session))) > maxSessionID {
			return notAllowed("The SessionId is longer than 128 characters.")
		}
		if q := s.queues[path]; q != nil && q.lacksSession(m) {
			return notAllowed("The SessionId was not set on a message, and it cannot be sent to the entity. Entities that " +
				"have session support enabled can only receive messages that have the SessionId set to a valid value.")
		}
		messages = append(messages, m)
	}
	for _, q := range s.destinations(path) {
		for _, m := range messages {
			q.add(m)
		}
		q.dispatch()
	}
	return nil
}

func (q *queue) lacksSession(m *amqp.Message) bool {
	return q.RequiresSession && m.Properties.GroupID == nil
}

func (q *queue) add(m *amqp.Message) {
	id := fmt.Sprint(m.Properties.MessageID)
	if q.seen[id] {
		return
	}
	q.seen[id] = q.DuplicateDetection
	q.last++
	added := &stored{Message: *m, number: q.Partition<<48 | q.last, enqueued: time.Now()}
	q.messages = append(q.messages, added)
	if q.lacksSession(m) { // Only a queue refuses it. A topic has confirmed it before a subscription sees it.
		q.deadLetter(added, map[string]any{"DeadLetterReason": "Session id is null."})
	}
}

func fits(properties map[string]any) bool {
	return len(marshal(&amqp.Message{ApplicationProperties: properties})) <= maxPropertiesBytes
}

// dispatch gives the available messages to the links that have credit, in turn.
func (q *queue) dispatch() {
	q.consumers = slices.DeleteFunc(q.consumers, func(l *link) bool { return l.detached })
	for {
		turn := slices.IndexFunc(q.consumers, func(l *link) bool { return l.credit > 0 })
		next := slices.IndexFunc(q.messages, func(m *stored) bool { return m.holder == nil })
		if turn < 0 || next < 0 {
			return
		}
		l, m := q.consumers[turn], q.messages[next]
		q.consumers = append(slices.Delete(q.consumers, turn, turn+1), l)
		rand.Read(m.token[:])
		m.holder, m.lockedUntil, q.locks[m.token] = l.connection, time.Now().Add(q.LockDuration), m
		if l.presettled {
			q.remove(m)
		}
		l.credit--
		l.transfer(m.token, m.encode(), l.presettled)
	}
}

func (m *stored) encode() []byte {
	sent := m.Message
	sent.Header, sent.DeliveryAnnotations = nil, nil
	sent.Annotations = amqp.Annotations{"x-opt-sequence-number": m.number, "x-opt-enqueued-time": m.enqueued}
	if m.holder != nil {
		sent.Annotations["x-opt-locked-until"] = m.lockedUntil
	}
	// go-amqp would omit a delivery count of 0.
	return append(encode(nil, compose(codeHeader, true, nil, nil, nil, m.failures)), marshal(&sent)...)
}

// useLock renews or settles a delivery.
func (c *connection) useLock(d delivery, op Operation, properties map[string]any) *refusal {
	q, m := d.queue, d.queue.locks[d.token]
	if m == nil || m.holder.dropped || time.Now().After(m.lockedUntil) {
		return lockLost
	}
	defer q.dispatch()
	return c.perform(op, func() *refusal {
		switch {
		case op == Renew:
			m.lockedUntil = time.Now().Add(q.LockDuration)
		case op == Complete:
			q.remove(m)
		case op == Abandon:
			q.giveBack(m)
		case op == release:
			q.unlock(m)
		case op != DeadLetter || q.dead == nil:
			return notAllowed("The entity does not support this disposition.")
		case !fits(m.with(properties)):
			return unexplained
		case len(marshal(&amqp.Message{Data: m.Data, ApplicationProperties: m.with(properties)})) > maxMessageBytes:
			return tooLarge
		default:
			q.deadLetter(m, properties)
		}
		return nil
	})
}

func (m *stored) with(changes map[string]any) map[string]any {
	properties := map[string]any{}
	maps.Copy(properties, m.ApplicationProperties)
	for name, value := range changes {
		if value != nil {
			properties[name] = value
		}
	}
	return properties
}

func (q *queue) position(number int64) int {
	i, _ := slices.BinarySearchFunc(q.messages, number, func(m *stored, n int64) int { return cmp.Compare(m.number, n) })
	return i
}

func (q *queue) unlock(m *stored) {
	delete(q.locks, m.token)
	m.holder = nil
}

func (q *queue) remove(m *stored) {
	q.unlock(m)
	i := q.position(m.number)
	q.messages = slices.Delete(q.messages, i, i+1)
}

// giveBack ends a delivery that counts towards MaxDeliveryCount.
func (q *queue) giveBack(m *stored) {
	q.unlock(m)
	if m.failures++; q.dead != nil && m.failures >= q.MaxDeliveryCount {
		q.deadLetter(m, map[string]any{"DeadLetterReason": "MaxDeliveryCountExceeded"})
	}
}

func (q *queue) deadLetter(m *stored, properties map[string]any) {
	q.remove(m)
	m.ApplicationProperties, m.enqueued = m.with(properties), time.Now()
	q.dead.messages = slices.Insert(q.dead.messages, q.dead.position(m.number), m)
	q.dead.dispatch()
}
