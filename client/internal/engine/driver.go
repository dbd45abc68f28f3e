package engine

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/client/internal/journal"
)

// Driver runs an engine for concurrent callers, and connects it to the cluster. It is the only type
// that takes the engine's mutex.
type Driver struct {
	config Config
	// ctx is cancelled when the driver stops. All stream contexts derive from it.
	ctx    context.Context
	cancel context.CancelFunc
	// connNeeded wakes the connection manager to check whether a connection is needed.
	connNeeded chan struct{}
	goroutines sync.WaitGroup
	// journal is nil unless config.Journal is set.
	journal *journal.Journal
	watches *watchPool
	// sessionConns and queryConns hold the connections that do not belong to watches.
	sessionConns, queryConns *connPool
	// pingsForbidden reports that a proxy has closed a connection because of its pings.
	pingsForbidden atomic.Bool

	// mu guards all protocol state and is never held across I/O. Callers, the connection manager
	// (run) and each stream's sender and receiver take it.
	mu     sync.Mutex
	engine *engine
	// session receives new requests. It is nil while there is no connection.
	session *session
	// labels holds the labels that calls are currently using. Each channel is closed when its call
	// returns.
	labels map[string]chan struct{}
}

// Open starts a driver, which the caller must stop. It waits for the cluster only if
// config.Eager is set. The context applies only to that wait.
func Open(ctx context.Context, config Config) (*Driver, error) {
	if err := config.complete(); err != nil {
		return nil, err
	}
	d := newDriver(context.WithoutCancel(ctx), config)
	if config.Journal != "" {
		if err := d.openJournal(); err != nil {
			d.cancel()
			return nil, journalError(err)
		}
	}
	d.engine.register(time.Now())
	eager := d.engine.registering
	d.goroutines.Go(d.run)
	if eager == nil {
		return d, nil
	}
	if err := d.awaitOwnCall(ctx, eager); err != nil {
		d.Stop()
		return nil, err
	}
	return d, nil
}

// OpenLockOwner starts a second driver, whose registration has the given TTL and no journal. It also
// stops sending when d stops.
func (d *Driver) OpenLockOwner(ttl time.Duration) *Driver {
	config := d.config
	config.forLocks = true
	config.TTL = ttl
	config.Journal = ""
	config.Ordered = false
	config.Eager = false
	config.MaxUnresolved = 0
	config.Name = config.lockClientName()
	owner := newDriver(d.ctx, config)

	// Copy all known addresses, because the configured nodes may have been replaced. The locks must
	// be in the same cluster as the data that they guard.
	first := d.knownAddrs()[0]
	d.mu.Lock()
	owner.engine.endpoints.inherit(d.engine.endpoints, first)
	owner.engine.clusterID = d.engine.clusterID
	d.mu.Unlock()

	owner.goroutines.Go(owner.run)
	return owner
}

// newDriver returns a driver whose connection manager is not running yet.
func newDriver(ctx context.Context, config Config) *Driver {
	d := &Driver{config: config, connNeeded: make(chan struct{}, 1), labels: make(map[string]chan struct{})}
	d.ctx, d.cancel = context.WithCancel(ctx)
	d.engine = newEngine(&d.config)
	d.watches = newWatchPool(d)
	d.sessionConns = &connPool{driver: d, linger: retryLinger, standby: standbyAddrs(&d.config, d.engine.endpoints)}
	d.queryConns = &connPool{driver: d, linger: retryLinger}
	return d
}

// Config returns the driver's configuration, with its defaults. The caller must not change it.
func (d *Driver) Config() *Config { return &d.config }

// Context returns a context that is cancelled when the driver stops.
func (d *Driver) Context() context.Context { return d.ctx }

// ClientID returns the ID of the current registration, or 0 if there is none.
func (d *Driver) ClientID() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.engine.id == nil {
		return 0
	}
	return d.engine.id.id
}

// ClusterID returns the ID of the cluster that the driver is bound to, or nil if it knows none yet.
func (d *Driver) ClusterID() []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.engine.clusterID
}

// Connection returns the address and the ID of the node that has the session. Both are empty if
// there is none.
func (d *Driver) Connection() (addr, node string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if s := d.engine.stream; s != nil {
		return s.addr, s.node
	}
	return "", ""
}

// Sleep waits for the delay, or until ctx is done or the driver has stopped.
func (d *Driver) Sleep(ctx context.Context, delay time.Duration) {
	select {
	case <-time.After(delay):
	case <-ctx.Done():
	case <-d.ctx.Done():
	}
}

// wakeLocked wakes the session's sender goroutine, or the connection manager if there is no
// session.
func (d *Driver) wakeLocked() {
	if d.session != nil {
		signal(d.session.wake)
	} else {
		signal(d.connNeeded)
	}
}

// signal does a non-blocking send on a channel with capacity 1.
func signal(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
