package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

// longestOrphaned is the cluster time after which the lock of a dead holder is no longer observed.
const longestOrphaned = 10 * lockTTL

// Orphans is a workload in which one client after another acquires a lock and dies.
type Orphans struct {
	Recorder *Recorder
	Open     Opener
	// Observer reads the locks' keys.
	Observer *client.Client
	// ClusterTime returns the cluster time of a state that includes the given log entry.
	ClusterTime func(ctx context.Context, index uint64) (time.Duration, error)
}

// Run runs the workload until ctx is done.
func (o *Orphans) Run(ctx context.Context) {
	for ; ctx.Err() == nil; Sleep(ctx, holdPause) {
		o.acquireAndDie(ctx)
	}
}

// acquireAndDie records nothing if the lock cannot be acquired, for example at a lowered quota.
func (o *Orphans) acquireAndDie(ctx context.Context) {
	var g gate
	c, err := o.Open(ctx, client.WithName("orphan"), client.WithDialOptions(grpc.WithContextDialer(g.around(dialDirectly))))
	if err != nil {
		return
	}
	defer closeWithin(c, time.Second)
	op := history.Operation{ID: o.Recorder.NextID(), Process: "orphan", Kind: history.Orphan, Lock: &history.LockRecord{TTL: lockTTL}}
	op.Key = fmt.Sprint(WorkerPrefix, "orphan/", op.ID)
	waiting, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	lock, err := c.Lock(waiting, op.Key, client.LockTTL(lockTTL))
	if err != nil {
		return
	}
	defer g.shut()()
	op.Start, op.Lock.Token = o.Recorder.Now(), lock.Token()
	finish(o.Recorder, op, o.observe(ctx, lock.Key(), op.Lock))
}

// observe waits until the key is gone, and notes a lower bound of the cluster time that this took.
// A time counts only once a later read has found the key.
func (o *Orphans) observe(ctx context.Context, key string, record *history.LockRecord) error {
	var first, latest time.Duration
	for ; ctx.Err() == nil && record.Orphaned < longestOrphaned; Sleep(ctx, holdPause) {
		r, err := o.Observer.Get(ctx, key)
		if errors.Is(err, client.ErrNotFound) {
			return nil
		} else if err != nil {
			continue
		}
		record.Orphaned = latest - first
		if now, err := o.ClusterTime(ctx, r.Index); err == nil {
			first, latest = cmp.Or(first, now), max(latest, now)
		}
	}
	return errors.New("the lock is still held")
}

func dialDirectly(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}
