package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/replay"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/service"
)

const (
	// foundingPatience is how long a store that does not respond may delay a new cluster.
	foundingPatience = 5 * time.Second
	// A founder searches the store at foundingInterval during that time, and then at
	// foundedInterval.
	foundingInterval = time.Second
	foundedInterval  = 10 * time.Second
)

// foundingGuard keeps nodes that have lost their data from forming an empty cluster, which would
// process every message again. Its evidence is a backup of a cluster with the same name. The zero
// value permits founding.
type foundingGuard struct {
	mu        sync.Mutex
	waitUntil time.Time // zero once a search has finished
	namesakes []string  // the IDs of the stored clusters with this cluster's name
}

func (g *foundingGuard) permits() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.namesakes) == 0 && !time.Now().Before(g.waitUntil)
}

// search publishes each finding at once, in case the store then hangs. Only a complete search
// withdraws one.
func (g *foundingGuard) search(ctx context.Context, store objectstore.Store, name string) (failure error) {
	var found []string
	for c, err := range replay.Clusters(ctx, store) {
		if err != nil {
			failure = err
		} else if c.ClusterName == name {
			found = append(found, c.Cluster)
			g.mu.Lock()
			if !slices.Contains(g.namesakes, c.Cluster) {
				g.namesakes = append(g.namesakes, c.Cluster)
			}
			g.mu.Unlock()
		}
	}
	if failure == nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.namesakes, g.waitUntil = found, time.Time{}
	}
	return failure
}

// others returns the namesakes other than the given cluster.
func (g *foundingGuard) others(own string) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.namesakes), func(id string) bool { return id == own })
}

func (c *Config) founds(own datadir.Identity) bool {
	return !own.Bootstrapped && len(own.AwaitedFounders) == 0 && !c.Join
}

// guardFounding starts the search, if this node is about to found a cluster that has a backup.
func (r *running) guardFounding(ctx context.Context) {
	c := &r.config
	if c.AllowNewCluster {
		r.log.Warn("--allow-new-cluster lets nodes without data form an empty cluster, which forgets the message keys " +
			"in the backup; remove the flag once the cluster runs")
		return
	}
	backup, _ := c.ContinuousBackup.parse() // New has reported any error
	if backup.Store == nil || !c.founds(r.dir.Identity()) {
		return
	}
	deadline := time.Now().Add(foundingPatience)
	r.founding.waitUntil = deadline
	r.wg.Go(func() { r.watchFounding(ctx, backup.Store, deadline) })
}

// watchFounding searches the store until the cluster runs and the store holds no namesake.
func (n *Node) watchFounding(ctx context.Context, store objectstore.Store, deadline time.Time) {
	logged := loggedWarnings{}
	for first := true; ; first = false {
		err := n.founding.search(ctx, store, n.config.ClusterName)
		if err != nil && first && ctx.Err() == nil {
			n.log.Warn("cannot check --backup-to for an earlier cluster of this name; will retry", "error", err)
		}
		if k := n.replica.Load(); k == nil { // afterwards, watchHealth logs the warnings
			logged.report(n.log, n.foundingWarnings(), time.Now())
		} else if err == nil && k.View().Initialized() && len(n.foundingWarnings()) == 0 {
			return
		}
		interval := foundedInterval
		if time.Now().Before(deadline) {
			interval = foundingInterval
		}
		if !nextTick(ctx, time.After(interval)) {
			return
		}
	}
}

// foundingWarnings reports why the node waits, or that the cluster was founded before the store
// responded.
func (n *Node) foundingWarnings() []health.Warning {
	k, own := n.replica.Load(), ""
	if k != nil {
		own = fmt.Sprintf("%x", k.View().ClusterID())
	}
	others := n.founding.others(own)
	if len(others) == 0 || (k != nil && !k.View().Initialized()) {
		return nil
	}
	evidence := fmt.Sprintf("--backup-to holds a cluster with the same name (%s)", strings.Join(others, ", "))
	if k == nil {
		return []health.Warning{{Name: service.FoundingBlocked, Message: "this node has no data, but " + evidence +
			". A new cluster would forget its message keys and users. Mount the data volume and restart, or run " +
			"'kvnode restore' with an empty directory; this one now holds an identity file. " +
			"To start empty anyway, restart every node with --allow-new-cluster"}}
	}
	return []health.Warning{{Name: "earlier_cluster", Message: "this cluster was founded empty, but " + evidence +
		", whose messages can run again. Stop the workers and restore that cluster. " +
		"If you wanted an empty cluster, restart this node to clear the warning"}}
}
