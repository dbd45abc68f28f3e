package client

import (
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/testhook"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func init() {
	testhook.DriverOf = func(client any) any { return client.(*Client).driver }
	testhook.OwnerOf = func(lock any) any { return lock.(*Lock).entry.owner }
	testhook.ClientOf = func(consumer any) any { return consumer.(*Consumer).client }
	testhook.ForRun = func(consumer any) any { return consumer.(*Consumer).forRun() }
	testhook.StoreOf = func(consumer, h any) consume.Store { return consumer.(*Consumer).store(h.(Handler)) }
	testhook.LookBusy = func(consumer any, load testhook.Load) { consumer.(*Consumer).lookBusy(load) }
	testhook.ReportResponse = reportResponse
	testhook.OpOf = func(op *kvoncev1.Op) any { return Op{pb: op} }
}

func (c *Consumer) lookBusy(load testhook.Load) {
	c.client.committing.Add(load.Committing)
	c.combiners.process.callers.Add(load.Callers) // The combiners share this counter.
	for _, b := range []*combiner{c.combiners.process, c.combiners.begin, c.combiners.complete} {
		b.inFlight = load.InFlight
		b.lingers = load.Lingers
	}
}

func reportResponse(op string, response *kvoncev1.Response, queue Delivery) error {
	r := &inboxResponse{Response: response}
	err := r.failure(op, &Message{})
	if response.GetCode() != kvoncev1.Code_OK {
		err = convert.Error(op, "", response, convert.Outcome(response.GetOutcome()))
	}
	d := disposition{action: actionFor(err)}
	switch status := r.result().GetStatus(); {
	case err == nil && status == kvoncev1.InboxResult_GRANTED:
		return nil
	case err == nil && status == kvoncev1.InboxResult_ABANDONED:
		d = (&Consumer{}).newTask(Message{}).afterRelease(&attemptFailure{action: actionWait}, NotApplied, r, nil)
	}
	return d.reportTo(queue)
}
