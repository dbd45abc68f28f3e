package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// minDuplicates is how many duplicate deliveries a run needs after the first record was archived.
const minDuplicates = 20

// Redeliveries checks that a redelivery of a finished message is reported as a duplicate, with the
// original result, until the message's retention periods have passed. It also checks that an
// expired record or result never reappears. The verdict is undecided unless duplicates were
// delivered after archiving began, a result expired and a key was reused.
func Redeliveries(ops []history.Operation, events []history.Event) history.CheckerReport {
	f := &findings{checker: "redeliveries"}
	messages, reused := messagesOf(f, ops), 0
	for _, name := range slices.Sorted(maps.Keys(messages)) {
		m := messages[name]
		m.check()
		reused += max(len(m.executions)-1, 0)
	}
	duplicates, expired := duplicatesSince(ops, firstArchived(events))
	f.needAtLeast("duplicates after archiving began", duplicates, minDuplicates)
	f.needAtLeast("expired results", expired, 1)
	f.needAtLeast("reused keys", reused, 1)
	return f.verdict("%d messages, %d reused keys; after archiving began, %d duplicates, %d with an expired result",
		len(messages), reused, duplicates, expired)
}

func firstArchived(events []history.Event) int64 {
	first := int64(forever)
	for _, e := range events {
		if e.Type == history.Archived {
			first = min(first, e.At)
		}
	}
	return first
}

func duplicatesSince(ops []history.Operation, since int64) (duplicates, expired int) {
	for i := range ops {
		if op := &ops[i]; op.Kind == history.Deliver && op.Duplicate && op.Start > since {
			duplicates, expired = duplicates+1, expired+boolToInt(op.Absent)
		}
	}
	return duplicates, expired
}

// message holds all deliveries of one key.
type message struct {
	*findings
	name       string
	declared   []declaration
	deliveries []*history.Operation
	executions []execution // in log order
}

// execution is one run of a message's transaction. An execution is identified by the counter value
// that it returned.
type execution struct {
	origin *history.Operation // the delivery whose result this execution stored
	seen   *history.Operation // the first response that revealed this execution
}

func messagesOf(f *findings, ops []history.Operation) map[string]*message {
	all, declared := map[string]*message{}, declarations(ops)
	for i := range ops {
		op := &ops[i]
		if op.Kind != history.Deliver {
			continue
		}
		name := op.Consumer + "/" + op.Key
		if all[name] == nil {
			all[name] = &message{findings: f, name: name, declared: declared[op.Consumer]}
		}
		all[name].deliveries = append(all[name].deliveries, op)
	}
	return all
}

func (m *message) check() {
	responses := slices.DeleteFunc(slices.Clone(m.deliveries), func(op *history.Operation) bool {
		return !executed(op) || op.Code != ""
	})
	slices.SortFunc(responses, func(a, b *history.Operation) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.End, b.End))
	})
	for _, op := range responses {
		if !op.Absent {
			m.observe(op)
		}
	}
	for _, op := range responses {
		if op.Absent {
			m.checkExpired(op, responses)
		} else if x, ok := m.latestBefore(op); ok && x.seen.Number > op.Number {
			m.add(Resurrected, m.name, ids(x.seen.ID, op.ID), "execution %d was returned after %d", op.Number, x.seen.Number)
		}
	}
}

// observe records a response that contains a result. Responses must be passed in the order of their
// executions.
func (m *message) observe(op *history.Operation) {
	i := slices.IndexFunc(m.deliveries, func(d *history.Operation) bool { return d.Argument == op.Answer })
	if i < 0 || (!op.Duplicate && m.deliveries[i] != op) {
		m.add(WrongResponse, m.name, []uint64{op.ID}, "no delivery could have stored the result %q", op.Answer)
		return
	}
	if len(m.executions) > 0 {
		last := m.executions[len(m.executions)-1]
		if last.seen.Number == op.Number {
			if last.seen.Answer != op.Answer {
				m.add(WrongResponse, m.name, ids(last.seen.ID, op.ID), "the result was %q and %q", last.seen.Answer, op.Answer)
			}
			return
		}
		if !mayExpire(m.declared, ofRecords, last.origin.Start, op.End) {
			age := time.Duration(op.End - last.origin.Start)
			m.add(TreatedAsNew, m.name, ids(last.seen.ID, op.ID), "processed again within %v", age)
		}
	}
	m.executions = append(m.executions, execution{origin: m.deliveries[i], seen: op})
}

// latestBefore returns the latest execution that was seen before an operation began.
func (m *message) latestBefore(op *history.Operation) (execution, bool) {
	for _, x := range slices.Backward(m.executions) {
		if x.seen.End < op.Start {
			return x, true
		}
	}
	return execution{}, false
}

// checkExpired checks a response that reports that the message's result has expired. The response
// belongs to the latest known execution or to a later execution.
func (m *message) checkExpired(op *history.Operation, responses []*history.Operation) {
	x, known := m.latestBefore(op)
	if !known {
		x.origin = slices.MinFunc(m.deliveries, func(a, b *history.Operation) int { return cmp.Compare(a.Start, b.Start) })
	}
	if !mayExpire(m.declared, ofResults, x.origin.Start, op.End) {
		age := time.Duration(op.End - x.origin.Start)
		m.add(ResultLost, m.name, ids(x.origin.ID, op.ID), "the result expired within %v", age)
	}
	for _, later := range responses {
		if known && !later.Absent && later.Number == x.seen.Number && later.Start > op.End {
			m.add(Resurrected, m.name, ids(op.ID, later.ID), "the result was returned after it expired")
		}
	}
}
