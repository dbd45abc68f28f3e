package engine

import (
	"errors"
	"sync"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// watchWindow bounds the bytes that a slow consumer leaves buffered in this process.
const watchWindow = 1 << 20

// watchPool holds what the watches of one client share: connections, and what they have learned
// about restored clusters.
type watchPool struct {
	driver *Driver
	conns  *connPool
	// searches is a semaphore with one slot for each watch that is searching for a node. The watches of
	// held locks use holderSearches instead, so that they do not delay a waiter.
	searches, holderSearches chan struct{}

	mu sync.Mutex
	// probed holds the streams that move to another node if their connection fails a probe.
	probed map[*watchStream]struct{}
	// successors maps each cluster ID to the cluster ID that replaced it. The key "" maps to the
	// first cluster ID seen.
	successors map[string]string
}

func newWatchPool(d *Driver) *watchPool {
	p := &watchPool{driver: d, probed: map[*watchStream]struct{}{}, successors: map[string]string{},
		searches: make(chan struct{}, maxWatchSearches), holderSearches: make(chan struct{}, maxHolderSearches)}
	p.conns = &connPool{driver: d, linger: watchLinger, redial: watchRedial, monitor: p.probe,
		options: []grpc.DialOption{grpc.WithStaticStreamWindowSize(watchWindow)}}
	return p
}

// failed records why a stream ended, unless the reason is specific to that stream's watch.
func (p *watchPool) failed(conn *pooledConn, err error) {
	if p.needsNewCertificate(err) {
		conn.retireWithOthers()
	}
	rejection, rejected := errors.AsType[*Error](err)
	if rejected && !errors.Is(err, consume.ErrUnavailable) {
		return
	}
	p.driver.markWatchFailed(conn.addr)
	switch {
	case errors.Is(err, errWatchSilent):
		conn.failed(nodeSilent)
	case rejected && rejection.Code != convert.Code(kvoncev1.Code_BUSY):
		conn.failed(nodeUnusable)
	}
}

// needsNewCertificate reports whether another certificate may end a denial. Only a new connection
// reads it again.
func (p *watchPool) needsNewCertificate(err error) bool {
	tls := p.driver.config.TLS
	return errors.Is(err, errUnauthenticated) && tls != nil && tls.GetClientCertificate != nil
}

// cluster returns the cluster ID that a new watch expects, or "" if the client knows none.
func (p *watchPool) cluster() string {
	cluster := string(p.driver.ClusterID())
	p.mu.Lock()
	defer p.mu.Unlock()
	for range len(p.successors) {
		if next, ok := p.successors[cluster]; ok {
			cluster = next
		}
	}
	return cluster
}

// follow makes later watches expect one cluster instead of another.
func (p *watchPool) follow(from, to string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.successors[from] = to
}

// recheckCluster is called when all endpoints belong to another cluster. Like any other call, a
// later watch may use that cluster once the client is no longer bound to its original cluster.
func (p *watchPool) recheckCluster() {
	p.mu.Lock()
	clear(p.successors)
	p.mu.Unlock()
	p.driver.recheckCluster()
}
