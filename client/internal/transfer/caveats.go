package transfer

import "fmt"

// caveats counts what an operator should know about an import, but what does not prevent it.
type caveats struct {
	// The target has no place for these details. Nearly every export has some, and they decide no
	// redelivery within the retention.
	pins, payloads, responses int
	// reopened counts the new dead letters of the dead messages that the target already has. Either an
	// operator has discarded them, or an import was interrupted.
	reopened  int
	foundDead map[Text]bool
	// unapplied counts the entities that a cluster reports as found, because it needs no item for them.
	unapplied uint64
}

func (c *caveats) add(item *Item, d Decision, store string) {
	if item.Unapplied && d.Found {
		c.unapplied++
	}
	switch {
	case item.State == Dead && d.Found:
		if c.foundDead == nil {
			c.foundDead = map[Text]bool{}
		}
		c.foundDead[item.Key] = true
	case store == Cluster && item.Type == DeadLetter && d == Decision{} && c.foundDead[item.Key]:
		c.reopened++
	case store == Cluster && item.Pinned:
		c.pins++
	case store == SQL && item.Payload != "":
		c.payloads++
	case store == SQL && len(item.Response) > 0:
		c.responses++
	}
}

func (c *caveats) warn(f func(string)) {
	warn := func(count int, format string) {
		if count > 0 {
			f(fmt.Sprintf(format, count))
		}
	}
	warn(c.reopened, "the file adds %d dead letters to messages that the inbox already has; "+
		"if an operator had discarded them, discard them again")
	warn(c.pins, "the SQL inbox retained %d entities forever, because they had dead letters; "+
		"an import cannot link them to their dead letters, so replay those within the entity retention")
	warn(c.payloads, "a SQL inbox omits the payloads of %d dead letters; keep the export unless the broker has them")
	warn(c.responses, "a SQL inbox keeps the results of %d messages, including any stored HTTP responses; "+
		"it omits only the key-value responses of their cluster transactions")
}
