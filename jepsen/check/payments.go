package check

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvonce/kvonce/jepsen/history"
)

// paymentKinds lists the operations on payments, including the final read of a payment's state.
var paymentKinds = []history.Kind{history.Process, history.Begin, history.Complete, history.Abandon, history.Resolve, history.Settled}

// payment holds the operations on one payment, grouped by result, and the number of charges made
// outside the cluster.
type payment struct {
	*findings
	key string
	// The granted list is sorted by fencing token. The ended list holds the operations that
	// completed or abandoned the payment.
	granted, ended, uncertain, resolved []*history.Operation
	charged                             int
	settled                             *history.Operation
}

// Payments checks that each payment was charged exactly once and is recorded as completed, and that
// no consumer acted on a payment without holding it. The verdict is undecided unless the run had a
// duplicate message, a takeover and an uncertain payment.
func Payments(ops []history.Operation, events []history.Event) history.CheckerReport {
	f := &findings{checker: "payments"}
	all := map[string]*payment{}
	paymentFor := func(key string) *payment {
		if all[key] == nil {
			all[key] = &payment{findings: f, key: key}
		}
		return all[key]
	}
	duplicates, takenOver, uncertain := 0, 0, 0
	for i := range ops {
		if op := &ops[i]; slices.Contains(paymentKinds, op.Kind) {
			paymentFor(op.Key).classify(op)
			duplicates += boolToInt(op.Replayed)
		}
	}
	for _, e := range events {
		if e.Type == history.Charged {
			paymentFor(e.Text).charged++
		}
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		p := all[key]
		p.checkCharges()
		p.checkGrants()
		p.checkUncertain()
		takenOver += p.takenOver()
		uncertain += boolToInt(len(p.uncertain) > 0)
	}
	f.needAtLeast("duplicates", duplicates, 1)
	f.needAtLeast("payments taken over", takenOver, 1)
	f.needAtLeast("uncertain payments", uncertain, 1)
	return f.verdict("%d payments, %d duplicates, %d taken over, %d uncertain", len(all), duplicates, takenOver, uncertain)
}

// classify adds op to the list that corresponds to its result.
func (p *payment) classify(op *history.Operation) {
	switch {
	case op.Kind == history.Settled:
		p.settled = op
	case op.Kind == history.Resolve && op.Outcome != history.Failed:
		p.resolved = append(p.resolved, op)
	case op.Code == "uncertain":
		p.uncertain = append(p.uncertain, op)
	case op.Code == "granted" && op.Kind == history.Begin:
		p.granted = append(p.granted, op)
		slices.SortStableFunc(p.granted, func(a, b *history.Operation) int { return cmp.Compare(a.Number, b.Number) })
	case op.Code == "abandoned", op.Code == "processed" && op.Kind == history.Complete:
		p.ended = append(p.ended, op)
	}
}

// checkCharges checks that the payment was charged once and is recorded as completed.
func (p *payment) checkCharges() {
	if p.settled == nil {
		p.undecided("the final state of %s was not read", p.key)
		return
	}
	charges, ids := p.charged+int(p.settled.Number), []uint64{p.settled.ID}
	switch {
	case charges > 1:
		p.add(DoubleCharge, p.key, ids, "the customer was charged %d times", charges)
	case charges == 0:
		p.add(LostPayment, p.key, ids, "the customer was not charged, but the message is %q", p.settled.Code)
	case p.settled.Code != "completed":
		p.add(ChargeWithoutRecord, p.key, ids, "the customer was charged, but the message is %q", p.settled.Code)
	}
}

// checkGrants checks that no fencing token was issued twice, and that no operation was accepted
// from a consumer after another consumer had taken over the payment.
func (p *payment) checkGrants() {
	for i, g := range p.granted {
		if i > 0 && g.Number == p.granted[i-1].Number {
			p.add(FenceReused, p.key, []uint64{p.granted[i-1].ID, g.ID}, "two grants have fencing token %d", g.Number)
		}
		for _, op := range p.ended {
			if op.Number < g.Number && g.End < op.Start {
				p.add(StaleWorkerAccepted, p.key, []uint64{g.ID, op.ID}, "%s with fencing token %d was accepted after token %d had been issued", op.Kind, op.Number, g.Number)
			}
		}
	}
}

// checkUncertain checks that an uncertain payment was not granted again before it was resolved.
func (p *payment) checkUncertain() {
	for _, u := range p.uncertain {
		for _, g := range p.granted {
			between := func(r *history.Operation) bool { return r.End > u.End && r.Start < g.End }
			if g.Start > u.End && !slices.ContainsFunc(p.resolved, between) {
				p.add(ReRun, p.key, []uint64{u.ID, g.ID}, "the message was uncertain at %v, but was granted again at %v", runTime(u.End), runTime(g.End))
				return
			}
		}
	}
}

// takenOver counts the grants whose preceding grant was neither completed nor abandoned. This
// includes cases in which the earlier consumer died before it could record the result.
func (p *payment) takenOver() (n int) {
	for i := 1; i < len(p.granted); i++ {
		before := p.granted[i-1].Number
		n += boolToInt(!slices.ContainsFunc(p.ended, func(op *history.Operation) bool { return op.Number == before }))
	}
	return n
}
