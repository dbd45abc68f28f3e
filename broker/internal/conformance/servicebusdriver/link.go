package servicebusdriver

import (
	"fmt"
	"slices"
	"strings"

	"github.com/Azure/go-amqp"
)

const (
	senderCredit = 1000
	batchFormat  = 0x80013700
	modeSettled  = uint8(1)
)

type link struct {
	*session
	number        uint32 // the handle
	path          string
	outgoing      bool   // whether the server is the sender
	presettled    bool   // receive-and-delete mode
	queue         *queue // nil unless the link consumes one
	count, credit uint32
	detached      bool
	first         composite // the first frame of an unfinished transfer
	partial       []byte
}

type delivery struct {
	queue *queue
	token amqp.UUID
}

func (s *session) attach(p composite) {
	l := &link{session: s, number: p.at(1).(uint32), outgoing: as[bool](p.at(2)), presettled: p.at(3) == modeSettled}
	s.links[l.number] = l
	from, to := as[composite](p.at(5)).at(0), as[composite](p.at(6)).at(0)
	if l.path = pathOf(as[string](to)); l.outgoing {
		l.path = pathOf(as[string](from))
	}
	if refused := l.admit(); refused != nil {
		s.reply(codeAttach, p.at(0), l.number, !l.outgoing)
		l.detach(refused)
		return
	}
	limit := uint64(maxMessageBytes)
	if l.outgoing {
		limit *= 2 // A delivery also has annotations.
	}
	s.reply(codeAttach, p.at(0), l.number, !l.outgoing, p.at(3), p.at(4), compose(codeSource, from), compose(codeTarget, to),
		nil, nil, uint32(0), limit)
	if !l.outgoing {
		l.count, l.credit = as[uint32](p.at(9)), senderCredit
		l.sendFlow(false)
	}
}

func (l *link) isNode() bool {
	return l.path == tokenNode || strings.HasSuffix(l.path, managementSuffix)
}

func (l *link) admit() *refusal {
	switch q := l.server.queues[l.path]; {
	case l.isNode(): // Each request is authorized.
	case !l.authorized(l.path):
		return unauthorized
	case !l.outgoing && (l.server.topics[l.path] || len(l.server.destinations(l.path)) > 0):
		l.server.opened.Senders++
	case q == nil:
		return notFound(l.path)
	case !l.outgoing:
		return notAllowed("Only queues and topics accept messages.")
	case q.RequiresSession:
		return notAllowed("It is not possible for an entity that requires sessions to create a non-sessionful message receiver.")
	default:
		l.queue, q.consumers = q, append(q.consumers, l)
	}
	return nil
}

func (l *link) detach(cause any) {
	if !l.detached {
		l.detached = true
		l.reply(codeDetach, l.number, true, cause)
	}
}

func (l *link) sendFlow(drain bool) {
	l.reply(codeFlow, l.nextIn, window, l.nextOut, window, l.number, l.count, l.credit, nil, drain)
}

func (l *link) flow(p composite) {
	if l.queue == nil || l.detached {
		return
	}
	l.credit = uint32(max(0, int32(as[uint32](p.at(5))+as[uint32](p.at(6))-l.count)))
	l.queue.dispatch()
	if drain := as[bool](p.at(8)); drain {
		l.count, l.credit = l.count+l.credit, 0
		l.sendFlow(true)
	}
}

// transfer sends a message. Its tag is the lock token in the byte order of a .NET GUID.
func (l *link) transfer(token amqp.UUID, payload []byte, settled bool) {
	if !settled {
		l.unsettled[l.nextDelivery] = delivery{l.queue, token}
	}
	for _, part := range [][]byte{token[:4], token[4:6], token[6:8]} {
		slices.Reverse(part)
	}
	const overhead = 128
	chunks := slices.Collect(slices.Chunk(payload, int(l.frameSize)-overhead))
	for i, chunk := range chunks {
		l.send(l.channel, compose(codeTransfer, l.number, l.nextDelivery, token[:], uint32(0), settled, i < len(chunks)-1), chunk...)
		l.nextOut++
	}
	l.nextDelivery++
	l.count++
}

func (l *link) receive(p composite, payload []byte) {
	if l.partial == nil {
		l.first = p
	}
	l.partial = append(l.partial, payload...)
	if more := as[bool](p.at(5)); more {
		return
	}
	payload, l.partial = l.partial, nil
	var refused *refusal
	if l.isNode() {
		defer l.respond(unmarshal(payload))
	} else {
		refused = l.perform(Send, func() *refusal { return l.server.publish(l.path, payload, l.first.at(3) == uint32(batchFormat)) })
	}
	if settled := as[bool](l.first.at(4)) || as[bool](p.at(4)); !settled {
		l.reply(codeDisposition, true, l.first.at(1), nil, true, outcome(codeAccepted, refused))
	}
	if l.count++; l.count%(senderCredit/2) == 0 {
		l.sendFlow(false)
	}
}

func (s *session) disposition(p composite) {
	state := as[composite](p.at(4))
	op, properties := operationOf(state)
	if fromReceiver := as[bool](p.at(0)); !fromReceiver || op == "" {
		return
	}
	first := p.at(1).(uint32)
	for id := first; id <= max(first, as[uint32](p.at(2))); id++ {
		d, ok := s.unsettled[id]
		if !ok {
			continue
		}
		delete(s.unsettled, id)
		refused := s.useLock(d, op, properties)
		if settled := as[bool](p.at(3)); !settled {
			s.reply(codeDisposition, false, id, nil, true, outcome(state.code, refused))
		}
	}
}

func operationOf(state composite) (_ Operation, properties map[string]any) {
	switch cause := as[composite](state.at(0)); {
	case state.fields == nil && state.code == 0:
		return "", nil
	case state.code == codeAccepted:
		return Complete, nil
	case state.code == codeReleased:
		return release, nil
	case state.code == codeModified && !as[bool](state.at(1)):
		return Abandon, nil
	case state.code == codeRejected && cause.at(0) == "com.microsoft:dead-letter":
		return DeadLetter, as[map[string]any](cause.at(2))
	}
	panic(fmt.Sprintf("unsupported outcome %v", state))
}

// outcome confirms a request by repeating its state, without the fields.
func outcome(state uint64, refused *refusal) composite {
	if refused != nil {
		return compose(codeRejected, refused)
	}
	return compose(state)
}
