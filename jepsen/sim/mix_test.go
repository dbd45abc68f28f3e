package sim

import (
	"math/rand/v2"
	"time"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/server/node"
)

// route is how the clients reach the cluster.
type route string

const (
	direct route = "direct"
	// Balanced clients try the leader's address, where their packets are dropped. Pinned ones do not.
	balancedRoute route = "balanced"
	pinnedRoute   route = "pinned"
)

// mix holds the features that a seed combines.
type mix struct {
	seed  uint64
	route route

	roles, journals, locks, batches, watches, entries bool
	// copies sends each request of one client to all nodes at once.
	copies bool
	// shortTTL lets some clients expire during a fault.
	shortTTL bool
	// compacts makes the nodes take snapshots and archive messages often.
	compacts bool
	// trailing is the number of entries that such a node keeps before its snapshot.
	trailing uint64
	// replaces changes the membership during the faults.
	replaces bool
	logStore string
	voters   int
}

func drawMix(seed uint64) mix {
	random := rand.New(rand.NewPCG(seed, 79))
	coin := func() bool { return random.IntN(2) == 0 }
	m := mix{seed: seed, route: oneOf(random, direct, balancedRoute, pinnedRoute), roles: coin(), journals: coin(),
		locks: coin(), batches: coin(), watches: coin(), shortTTL: coin(), compacts: coin()}
	m.compacts = m.compacts || coin() // Most seeds should restore a snapshot.
	m.copies = !m.roles               // A copier sends no token.
	m.trailing, m.replaces = oneOf[uint64](random, 0, 0, 16, 32), coin()
	m.logStore = oneOf(random, datadir.LogInWAL, datadir.LogInWAL, datadir.LogInBolt)
	m.voters = oneOf(random, 3, 3, 3, 3, 5)
	m.entries = coin()
	return m
}

func (m mix) tune(c *node.Config) {
	c.LogStore = m.logStore
	if m.compacts {
		c.Tuning.SnapshotEntries, c.Tuning.TrailingEntries, c.Tuning.ArchiveRecords = 256, m.trailing, 100
	}
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}
