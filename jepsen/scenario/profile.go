//go:build linux

package scenario

import (
	"fmt"
	"math/rand/v2"

	"github.com/kvonce/kvonce/internal/testkit/released"
)

// origin is the history that a cluster has gone through before the faults begin.
type origin string

const (
	bootstrapped origin = "bootstrapped"
	replaced     origin = "members replaced"
	upgraded     origin = "upgraded"
	restored     origin = "restored"
	recovered    origin = "recovered"
)

var origins = []origin{bootstrapped, replaced, upgraded, restored, recovered}

// profile holds the parameters of a round, which are derived from its seed.
type profile struct {
	origin origin
	// The snapshot field makes all members take a snapshot before the faults. The compacts field
	// makes them take frequent snapshots.
	snapshot, compacts bool
	valueBytes         int // size of the largest value
	logMiB             int // MiB to append to the log before anything else
	slowLinks          bool
	memoryMiB          int // 0 for no cap
}

// drawProfile derives a profile from a seed. Any 10 consecutive seeds cover every origin, both with
// and without a snapshot.
func drawProfile(seed uint64) profile {
	random := rand.New(rand.NewPCG(seed, 13))
	snapshot := seed%2 == 0
	return profile{
		origin:   origins[seed%uint64(len(origins))],
		snapshot: snapshot, compacts: pick(random, false, snapshot),
		valueBytes: pick(random, 256, 32<<10, 128<<10, 1<<20), logMiB: pick(random, 0, 0, 20, 60),
		slowLinks: pick(random, false, false, true), memoryMiB: pick(random, 0, 768),
	}
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func (p profile) String() string {
	return fmt.Sprintf("%s: snapshot=%t compaction=%t values=%dB log=%dMiB slow-links=%t memory-cap=%dMiB",
		p.origin, p.snapshot, p.compacts, p.valueBytes, p.logMiB, p.slowLinks, p.memoryMiB)
}

// release returns the commit of the release with which the nodes start, if any.
func (p profile) release() string {
	if p.origin == upgraded {
		return released.Latest
	}
	return ""
}

func (p profile) flags() []string {
	// Use a long timeout, because no stalls are injected and a busy machine can be slow.
	flags := []string{"--disk-stall-timeout=1m"}
	if p.compacts {
		return append(flags, "--trailing-entries=50")
	}
	return append(flags, "--snapshot-entries=1000000", "--snapshot-bytes=1073741824")
}
