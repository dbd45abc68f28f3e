package client

import (
	"github.com/kvonce/kvonce/client/internal/testhook"
)

func init() {
	testhook.DriverOf = driverOf
	testhook.LookBusy = func(consumer any, load testhook.Load) { consumer.(*Consumer).direct.lookBusy(load) }
}

func driverOf(clientOrLock any) any {
	if lock, ok := clientOrLock.(*Lock); ok {
		return lock.entry.owner.driver
	}
	return clientOrLock.(*Client).driver
}

func (w *worker) lookBusy(load testhook.Load) {
	w.client.committing.Add(load.Committing)
	w.combiners.process.callers.Add(load.Callers) // The combiners share this counter.
	for _, b := range []*combiner{w.combiners.process, w.combiners.begin, w.combiners.complete} {
		b.inFlight = load.InFlight
		b.lingers = load.Lingers
	}
}
