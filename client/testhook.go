package client

import (
	"github.com/kvonce/kvonce/client/internal/testhook"
)

func init() {
	testhook.DriverOf = driverOf
	testhook.LookBusy = func(consumer any, load testhook.Load) { consumer.(*Consumer).lookBusy(load) }
}

func driverOf(clientOrLock any) any {
	if lock, ok := clientOrLock.(*Lock); ok {
		return lock.entry.owner.driver
	}
	return clientOrLock.(*Client).driver
}

func (c *Consumer) lookBusy(load testhook.Load) {
	c.client.committing.Add(load.Committing)
	c.combiners.process.callers.Add(load.Callers) // The combiners share this counter.
	for _, b := range []*combiner{c.combiners.process, c.combiners.begin, c.combiners.complete} {
		b.inFlight = load.InFlight
		b.lingers = load.Lingers
	}
}
