package workload

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// All watched keys are in [watchedStart, watchedEnd).
	watchedStart, watchedEnd = "watched/", "watched0"
	// markerKey is within the key range of every watcher that has to catch up.
	markerKey = watchedStart + "a/0"

	padding = "."
	// ownerTTL is the TTL of the clients that own ephemeral keys.
	ownerTTL = 2 * time.Second
)

// changer writes the keys that watchers follow.
type changer struct {
	Worker
	open Opener
	// paddingBytes is the size of the padding that is added to the values of every fourth
	// transaction.
	paddingBytes int
	// owner is the client that owns the current ephemeral keys. It may be nil.
	owner *client.Client
}

// step performs one random action. If the action is a write, step returns the recorded operation.
func (c *changer) step(ctx context.Context) history.Operation {
	switch n := c.Random.IntN(20); {
	case n < 2:
		return c.commit(ctx, c.Client, c.transient(history.EditTTL), c.put(c.key()))
	case n < 4:
		return c.putEphemeral(ctx)
	case n < 5:
		c.endOwner(time.Duration(c.Random.IntN(2)) * time.Second)
		return history.Operation{}
	}
	edits := make([]history.Edit, 1+c.Random.IntN(4))
	for i := range edits {
		edits[i] = c.edit()
	}
	return c.commit(ctx, c.Client, edits...)
}

func (c *changer) directory() string {
	return fmt.Sprintf("%s%c/", watchedStart, 'a'+c.Random.IntN(3))
}

func (c *changer) key() string { return fmt.Sprint(c.directory(), c.Random.IntN(4)) }

func (c *changer) put(key string) history.Edit {
	return history.Edit{Type: history.EditPut, Key: key, Value: c.unique()}
}

func (c *changer) edit() history.Edit {
	switch n := c.Random.IntN(10); {
	case n < 2:
		return history.Edit{Type: history.EditDelete, Key: c.key()}
	case n < 3:
		directory := c.directory()
		return history.Edit{Type: history.EditDeleteRange, Key: directory, End: directory + "9"}
	}
	return c.put(c.key())
}

// transient returns an edit that puts a new key. Within its directory, the key sorts after all
// ranges that the workload deletes.
func (c *changer) transient(t history.EditType) history.Edit {
	value := c.unique()
	return history.Edit{Type: t, Key: c.directory() + string(t) + "/" + value, Value: value}
}

func (c *changer) putEphemeral(ctx context.Context) history.Operation {
	if c.owner == nil {
		owner, err := c.open(ctx, client.WithName("owner"), client.WithTTL(ownerTTL))
		if err != nil {
			return history.Operation{}
		}
		c.owner = owner
	}
	return c.commit(ctx, c.owner, c.transient(history.EditEphemeral))
}

// endOwner closes the client that owns the ephemeral keys, using the given timeout. With a timeout
// of 0, the client is left to expire.
func (c *changer) endOwner(within time.Duration) {
	if c.owner != nil {
		closeWithin(c.owner, within)
		c.owner = nil
	}
}

func (c *changer) commit(ctx context.Context, through *client.Client, edits ...history.Edit) history.Operation {
	txn, suffix := through.Txn(), ""
	if c.Random.IntN(4) == 0 {
		suffix = strings.Repeat(padding, c.paddingBytes)
	}
	for _, e := range edits {
		txn.Then(c.opOf(e, []byte(e.Value+suffix)))
	}
	w := c.Worker
	w.Client = through
	return w.commitWithLedger(ctx, history.ChangeLedger, history.Operation{Kind: history.Change, Edits: edits}, txn)
}

func (c *changer) opOf(e history.Edit, value []byte) client.Op {
	switch e.Type {
	case history.EditTTL:
		return client.OpPut(e.Key, value, client.TTL(time.Duration(1+c.Random.IntN(1000))*time.Millisecond))
	case history.EditEphemeral:
		return client.OpPut(e.Key, value, client.Ephemeral())
	case history.EditDelete:
		return client.OpDelete(e.Key)
	case history.EditDeleteRange:
		return client.OpDeleteRange(e.Key, e.End)
	}
	return client.OpPut(e.Key, value)
}
