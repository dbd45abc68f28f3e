package peers

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/vault/sdk/physical"

	"github.com/kvonce/kvonce/client"
)

// vaultLockTTL is the default of Vault's etcd backend.
const vaultLockTTL = 15 * time.Second

// vaultBackend implements Vault's Backend, HABackend and Transactional.
type vaultBackend struct {
	c    *client.Client
	root string // ends in a slash
}

func (b vaultBackend) Put(ctx context.Context, e *physical.Entry) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := b.c.Put(ctx, b.root+e.Key, e.Value)
	return err
}

func (b vaultBackend) Delete(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := b.c.Delete(ctx, b.root+key)
	return err
}

func (b vaultBackend) Get(ctx context.Context, key string) (*physical.Entry, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, err := b.c.Get(ctx, b.root+key)
	if errors.Is(err, client.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &physical.Entry{Key: key, Value: r.Value}, nil
}

// List returns one level of the tree: keys, and subtrees with a trailing slash.
func (b vaultBackend) List(ctx context.Context, prefix string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	dir := strings.TrimSuffix(b.root+prefix, "/") + "/"
	page, err := b.c.GetPrefix(ctx, dir, client.KeysOnly())
	var names []string
	for _, kv := range page.KeyValues {
		names = append(names, strings.SplitAfter(kv.Key[len(dir):], "/")[0])
	}
	return slices.Compact(names), err
}

func (b vaultBackend) Transaction(ctx context.Context, entries []*physical.TxnEntry) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	txn := b.c.Txn()
	for _, e := range entries {
		switch key := b.root + e.Entry.Key; e.Operation {
		case physical.PutOperation:
			txn.Then(client.OpPut(key, e.Entry.Value))
		case physical.DeleteOperation:
			txn.Then(client.OpDelete(key))
		default:
			txn.Then(client.OpGet(key))
		}
	}
	r, err := txn.Commit(ctx)
	for i, op := range r.Ops {
		if op.Previous != nil {
			entries[i].Entry.Value = op.Previous.Value
		}
	}
	return err
}

func (vaultBackend) HAEnabled() bool { return true }

func (b vaultBackend) LockWith(key, value string) (physical.Lock, error) {
	return &vaultLock{election: b.c.Election("locks/"+b.root+key, client.LockTTL(vaultLockTTL)), value: value}, nil
}

type vaultLock struct {
	election *client.Election
	value    string
	held     client.Leadership
}

// Lock returns neither a channel nor an error if stop is closed first.
func (l *vaultLock) Lock(stop <-chan struct{}) (lost <-chan struct{}, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	go func() {
		select {
		case <-stop:
			cancel()
		case <-ctx.Done():
		}
	}()
	switch l.held, err = l.election.Campaign(ctx, []byte(l.value)); {
	case err == nil:
		return l.held.Context().Done(), nil
	case errors.Is(ctx.Err(), context.Canceled):
		return nil, nil
	}
	return nil, err
}

func (l *vaultLock) Unlock() error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return l.held.Resign(ctx)
}

func (l *vaultLock) Value() (held bool, value string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	leader, err := l.election.Leader(ctx)
	if errors.Is(err, client.ErrNotFound) {
		return false, "", nil
	}
	return err == nil, string(leader.Value), err
}
