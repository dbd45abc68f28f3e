package peers

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/kvtools/valkeyrie/store"

	"github.com/kvonce/kvonce/client"
)

// valkeyrieStore implements what valkeyrie's suite uses of store.Store.
type valkeyrieStore struct {
	c    *client.Client
	root string // ends in a slash
}

func (s valkeyrieStore) pair(kv client.KeyValue) *store.KVPair {
	return &store.KVPair{Key: strings.TrimPrefix(kv.Key, s.root), Value: kv.Value, LastIndex: kv.ModRevision}
}

func ttlOf(o *store.WriteOptions) client.PutOption {
	return client.TTL(cmp.Or(o, &store.WriteOptions{}).TTL)
}

func (s valkeyrieStore) Get(ctx context.Context, key string, _ *store.ReadOptions) (*store.KVPair, error) {
	r, err := s.c.Get(ctx, s.root+key)
	if errors.Is(err, client.ErrNotFound) {
		return nil, store.ErrKeyNotFound
	} else if err != nil {
		return nil, err
	}
	return s.pair(r.KeyValue), nil
}

func (s valkeyrieStore) Exists(ctx context.Context, key string, o *store.ReadOptions) (bool, error) {
	_, err := s.Get(ctx, key, o)
	if errors.Is(err, store.ErrKeyNotFound) {
		return false, nil
	}
	return err == nil, err
}

func (s valkeyrieStore) Put(ctx context.Context, key string, value []byte, o *store.WriteOptions) error {
	_, err := s.c.Put(ctx, s.root+key, value, ttlOf(o))
	return err
}

func (s valkeyrieStore) Delete(ctx context.Context, key string) error {
	return requireDeleted(s.c.Delete(ctx, s.root+key))
}

func (s valkeyrieStore) DeleteTree(ctx context.Context, dir string) error {
	return requireDeleted(s.c.DeletePrefix(ctx, s.root+dir))
}

func requireDeleted(r client.DeleteResult, err error) error {
	if err == nil && r.Deleted == 0 {
		return store.ErrKeyNotFound
	}
	return err
}

// List omits the directory's own key.
func (s valkeyrieStore) List(ctx context.Context, dir string, _ *store.ReadOptions) (pairs []*store.KVPair, _ error) {
	page, err := s.c.GetPrefix(ctx, s.root+dir)
	if err == nil && len(page.KeyValues) == 0 {
		return nil, store.ErrKeyNotFound
	}
	for _, kv := range page.KeyValues {
		if kv.Key != s.root+dir {
			pairs = append(pairs, s.pair(kv))
		}
	}
	return pairs, err
}

func (s valkeyrieStore) AtomicPut(
	ctx context.Context, key string, value []byte, old *store.KVPair, o *store.WriteOptions,
) (bool, *store.KVPair, error) {
	condition, conflict := client.Absent(s.root+key), store.ErrKeyExists
	if old != nil {
		condition, conflict = client.ModRevision(s.root+key).Equals(old.LastIndex), store.ErrKeyModified
	}
	r, err := s.c.CompareAndSwap(ctx, condition, value, ttlOf(o))
	if errors.Is(err, client.ErrCompareFailed) {
		return false, nil, conflict
	} else if err != nil {
		return false, nil, err
	}
	return true, &store.KVPair{Key: key, Value: value, LastIndex: r.Revision}, nil
}

func (s valkeyrieStore) AtomicDelete(ctx context.Context, key string, old *store.KVPair) (bool, error) {
	key = s.root + key
	r, err := s.c.Txn().If(client.ModRevision(key).Equals(old.LastIndex)).
		Then(client.OpDelete(key)).Else(client.OpGet(key)).Commit(ctx)
	switch {
	case err != nil || r.Succeeded:
		return err == nil, err
	case r.Ops[0].Previous == nil:
		return false, store.ErrKeyNotFound
	}
	return false, store.ErrKeyModified
}

func (s valkeyrieStore) Watch(ctx context.Context, key string, _ *store.ReadOptions) (<-chan *store.KVPair, error) {
	r, err := s.c.Get(ctx, s.root+key)
	if err != nil {
		return nil, err
	}
	out := make(chan *store.KVPair)
	go func() {
		defer close(out)
		send(ctx, out, s.pair(r.KeyValue))
		for batch := range s.c.Watch(ctx, s.root+key, client.WatchAfter(r.Revision), client.WatchWithReset()) {
			for _, e := range batch.Events {
				send(ctx, out, s.pair(e.KeyValue))
			}
		}
	}()
	return out, nil
}

// WatchTree sends the whole tree at first, and after each change.
func (s valkeyrieStore) WatchTree(ctx context.Context, dir string, _ *store.ReadOptions) (<-chan []*store.KVPair, error) {
	page, err := s.c.GetPrefix(ctx, s.root+dir)
	if err != nil {
		return nil, err
	}
	tree := map[string]*store.KVPair{}
	for _, kv := range page.KeyValues {
		tree[kv.Key] = s.pair(kv)
	}
	out := make(chan []*store.KVPair)
	go func() {
		defer close(out)
		send(ctx, out, slices.Collect(maps.Values(tree)))
		watch := s.c.Watch(ctx, s.root+dir, client.WatchPrefix(), client.WatchAfter(page.Revision), client.WatchWithReset())
		for batch, err := range watch {
			if s.apply(tree, batch); err == nil && !batch.More {
				send(ctx, out, slices.Collect(maps.Values(tree)))
			}
		}
	}()
	return out, nil
}

func (s valkeyrieStore) apply(tree map[string]*store.KVPair, batch client.WatchBatch) {
	if batch.Reset {
		clear(tree)
	}
	for _, e := range batch.Events {
		if e.Type == client.EventPut {
			tree[e.Key] = s.pair(e.KeyValue)
		} else {
			delete(tree, e.Key)
		}
	}
}

func send[T any](ctx context.Context, out chan<- T, v T) {
	select {
	case out <- v:
	case <-ctx.Done():
	}
}

func (s valkeyrieStore) Close() error { return closeClient(s.c) }

func (s valkeyrieStore) NewLock(_ context.Context, key string, o *store.LockOptions) (store.Locker, error) {
	return &valkeyrieLock{c: s.c, key: s.root + key, options: *o}, nil
}

// valkeyrieLock also writes its value to the key, where the suite reads it.
type valkeyrieLock struct {
	c       *client.Client
	key     string
	options store.LockOptions
	held    *client.Lock
}

func (l *valkeyrieLock) Lock(ctx context.Context) (lost <-chan struct{}, err error) {
	held, err := l.c.Lock(ctx, "locks/"+l.key, client.LockTTL(l.options.TTL))
	if err != nil {
		return nil, err
	}
	if _, err := held.Put(ctx, l.key, l.options.Value); err != nil {
		return nil, errors.Join(err, held.Unlock(ctx))
	}
	l.held = held
	return held.Context().Done(), nil
}

func (l *valkeyrieLock) Unlock(ctx context.Context) (err error) {
	if l.options.DeleteOnUnlock {
		_, err = l.held.Delete(ctx, l.key)
	}
	return errors.Join(err, l.held.Unlock(ctx))
}
