package shipping

import (
	"bytes"
	"context"
	"net/url"
	"time"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

const (
	// markerInterval is how often a node rewrites its marker while it writes a base.
	markerInterval = 5 * time.Second
	// markerExpiry is how long a marker may stay unchanged before its node is presumed dead.
	markerExpiry = 4 * markerInterval
)

// markers are empty objects with which nodes announce the bases that they are writing. They only
// avoid duplicate work, so they need not be reliable.
type markers struct {
	store  objectstore.Store
	prefix string
	node   string
	// seen holds each marker's timestamp, and when this node first saw that timestamp. Expiry thus
	// depends on no wall clock.
	seen map[string]sighting
}

type sighting struct{ modified, at time.Time }

func (m *markers) own() string { return m.prefix + url.PathEscape(m.node) }

// othersWriting reports whether another node is writing a base.
func (m *markers) othersWriting(ctx context.Context) (busy bool) {
	ctx, stall := withStallTimer(ctx, markerExpiry)
	defer stall.Close()
	seen := map[string]sighting{}
	for o, err := range m.store.List(ctx, m.prefix, "") {
		if err != nil {
			return false
		}
		s, known := m.seen[o.Name]
		if !known || !s.modified.Equal(o.Modified) {
			s = sighting{o.Modified, time.Now()}
		}
		seen[o.Name] = s
		busy = busy || (o.Name != m.own() && time.Since(s.at) < markerExpiry)
	}
	m.seen = seen
	return busy
}

// announce keeps this node's marker fresh until withdraw is called. That also deletes the expired
// markers of other nodes.
func (m *markers) announce(ctx context.Context) (withdraw func()) {
	m.put(ctx)
	names := []string{m.own()}
	for name := range m.seen {
		names = append(names, name)
	}
	refreshing, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for sleep(refreshing, markerInterval) {
			m.put(refreshing)
		}
	}()
	return func() {
		stop()
		<-stopped
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
		defer cancel()
		_ = m.store.Delete(ctx, names...) // a marker that remains expires
	}
}

func (m *markers) put(ctx context.Context) {
	ctx, stall := withStallTimer(ctx, markerExpiry)
	defer stall.Close()
	_ = m.store.Put(ctx, m.own(), bytes.NewReader(nil)) // at worst, another node writes a base too
}
