package peers

import (
	"testing"
	"time"

	"github.com/kvtools/valkeyrie/store"
	"github.com/kvtools/valkeyrie/testsuite"
)

func TestValkeyrie(t *testing.T) {
	c := startCluster(t, "--setting", "client_ttl_min_ms=1000") // The suite's locks have a TTL of 2 s.
	shared := c.open(t)
	onOne := func(run func(*testing.T, store.Store)) func(*testing.T, string) {
		return func(t *testing.T, root string) { run(t, valkeyrieStore{shared, root}) }
	}
	onTwo := func(run func(*testing.T, store.Store, store.Store)) func(*testing.T, string) {
		return func(t *testing.T, root string) { run(t, valkeyrieStore{shared, root}, valkeyrieStore{c.open(t), root}) }
	}
	c.runSuite(t,
		suiteCase{name: "Common", run: onOne(testsuite.RunTestCommon)},
		suiteCase{name: "Atomic", run: onOne(testsuite.RunTestAtomic)},
		suiteCase{name: "Watch", run: onOne(func(t *testing.T, kv store.Store) {
			testsuite.RunTestWatch(t, kv)
			time.Sleep(time.Second) // The suite leaves a writer running, and has no way to wait for it.
		})},
		suiteCase{name: "Lock", run: onOne(testsuite.RunTestLock)},
		suiteCase{name: "LockTTL", run: onTwo(testsuite.RunTestLockTTL)},
		// This case expects a TTL of 2 s to end within 3 s, but cluster time pauses in a failover.
		suiteCase{name: "TTL", run: onTwo(testsuite.RunTestTTL), withoutKills: true},
		// This case never unlocks, so each run closes its own client.
		suiteCase{name: "ListLock", run: func(t *testing.T, root string) {
			kv := valkeyrieStore{c.open(t), root}
			defer kv.Close()
			testsuite.RunTestListLock(t, kv)
		}},
	)
}
