package client

import (
	"context"
	"iter"
	"slices"
)

// Election elects one leader among the candidates that use the same name. It is built on the lock
// with that name: the leader is the lock's holder.
type Election struct {
	client  *Client
	name    string
	options []LockOption
}

// Leader describes the leader of an election, or the holder of a lock. The zero value means that
// there is none.
type Leader struct {
	Key   string // see [Lock.Key]
	Value []byte // the value that the leader campaigned with
	Token uint64 // the fencing token, which increases with each new leader
}

// Leadership is held by the winner of an election. Its context is cancelled when the leadership is
// lost, and its writes are fenced. See [Lock]. To publish a new value, put it to [Lock.Key]
// through the Leadership, without a TTL.
type Leadership struct{ *Lock }

// Resign lets the next candidate become the leader. See [Lock.Unlock].
func (l Leadership) Resign(ctx context.Context) error { return l.Unlock(ctx) }

// Election returns the election with the given name. The options apply to [Election.Campaign].
func (c *Client) Election(name string, options ...LockOption) *Election {
	return &Election{client: c, name: name, options: options}
}

// Campaign waits until the caller is the leader. Observers can read the given value, which is
// typically the candidate's address. Candidates win in the order in which they arrived. See
// [Client.Lock].
func (e *Election) Campaign(ctx context.Context, value []byte) (Leadership, error) {
	lock, err := e.client.Lock(ctx, e.name, append(slices.Clip(e.options), LockValue(value))...)
	return Leadership{lock}, err
}

// Leader returns the current leader, or [ErrNotFound] if there is none.
func (e *Election) Leader(ctx context.Context) (Leader, error) {
	const pageKeys = 16 // the first key is normally the leader
	if e.name == "" {
		return Leader{}, lockNameEmpty("leader")
	}
	for page, err := range e.client.Pages(ctx, queueKey(e.name, 0), e.queueEnd(), Limit(pageKeys)) {
		if err != nil {
			return Leader{}, err
		}
		if i := slices.IndexFunc(page.KeyValues, func(kv KeyValue) bool { return inQueue(e.name, kv) }); i >= 0 {
			return leaderOf(page.KeyValues[i]), nil
		}
	}
	return Leader{}, &Error{Op: "leader", Code: CodeNotFound, Outcome: NotApplied, Message: "the lock has no holder"}
}

// queueEnd returns a key that sorts after every entry in the election's queue.
func (e *Election) queueEnd() string { return queuePrefix(e.name) + ":" }

func leaderOf(kv KeyValue) Leader {
	return Leader{Key: kv.Key, Value: kv.Value, Token: kv.CreateRevision}
}

// Watch yields the current leader and then each change of leader or value. It yields the zero
// [Leader] when there is no leader. It skips a leader only if the watch falls so far behind that
// the cluster no longer has the missed changes. An error ends the iteration, as for [Client.Watch].
func (e *Election) Watch(ctx context.Context) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		if e.name == "" {
			yield(Leader{}, lockNameEmpty("leader"))
			return
		}
		queue := &candidates{name: e.name, byKey: map[string]KeyValue{}}
		for batch, err := range e.client.Watch(ctx, queueKey(e.name, 0), WatchUntil(e.queueEnd()), WatchWithListing()) {
			if err != nil {
				yield(Leader{}, err)
				return
			}
			for _, leader := range queue.apply(batch) {
				if !yield(leader, nil) {
					return
				}
			}
		}
	}
}

// candidates is a local copy of a lock's queue, kept up to date by a watch.
type candidates struct {
	name     string
	byKey    map[string]KeyValue
	reported *KeyValue // nil before the first listing is complete
}

// apply applies a watch batch and returns the resulting leader changes, in order. Intermediate
// states within a transaction or a listing are not reported.
func (c *candidates) apply(batch WatchBatch) (leaders []Leader) {
	if batch.Reset {
		clear(c.byKey)
	}
	for i, event := range batch.Events {
		if i > 0 && !batch.Listing && event.ModRevision != batch.Events[i-1].ModRevision {
			leaders = c.appendIfChanged(leaders)
		}
		if event.Type == EventPut && inQueue(c.name, event.KeyValue) {
			c.byKey[event.Key] = event.KeyValue
		} else {
			delete(c.byKey, event.Key)
		}
	}
	if batch.More {
		return nil
	}
	return c.appendIfChanged(leaders)
}

func (c *candidates) appendIfChanged(leaders []Leader) []Leader {
	var first KeyValue
	for key, kv := range c.byKey {
		if first.Key == "" || key < first.Key {
			first = kv
		}
	}
	if c.reported != nil && c.reported.ModRevision == first.ModRevision && c.reported.Key == first.Key {
		return leaders
	}
	c.reported = &first
	return append(leaders, leaderOf(first))
}
