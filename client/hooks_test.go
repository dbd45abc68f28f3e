package client

import (
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func driverOf(c *Client) *driver                   { return c.driver }
func ownerOf(l *Lock) *driver                      { return l.entry.owner.driver }
func forRun(c *Consumer) *Consumer                 { return c.forRun() }
func storeOf(c *Consumer, h Handler) consume.Store { return c.store(h) }
func clientOf(c *Consumer) *Client                 { return c.client }
func opOf(op *kvoncev1.Op) Op                      { return Op{pb: op} }

type busy struct {
	Callers, Committing int64
	InFlight            int
	Lingers             bool
}

func lookBusy(c *Consumer, load busy) {
	c.client.committing.Add(load.Committing)
	c.combiners.process.callers.Add(load.Callers)
	for _, b := range []*combiner{c.combiners.process, c.combiners.begin, c.combiners.complete} {
		b.inFlight = load.InFlight
		b.lingers = load.Lingers
	}
}
