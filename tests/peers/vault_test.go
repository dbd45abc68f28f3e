package peers

import (
	"testing"

	"github.com/hashicorp/vault/sdk/physical"
)

func TestVault(t *testing.T) {
	c := startCluster(t)
	one, two := c.open(t), c.open(t)
	onOne := func(exercise func(testing.TB, physical.Backend)) func(*testing.T, string) {
		return func(t *testing.T, root string) { exercise(t, vaultBackend{one, root}) }
	}
	c.runSuite(t,
		suiteCase{name: "Backend", run: onOne(physical.ExerciseBackend)},
		suiteCase{name: "ListPrefix", run: onOne(physical.ExerciseBackend_ListPrefix)},
		suiteCase{name: "Transactional", run: onOne(physical.ExerciseTransactionalBackend)},
		suiteCase{name: "HA", run: func(t *testing.T, root string) {
			physical.ExerciseHABackend(t, vaultBackend{one, root}, vaultBackend{two, root})
		}},
	)
}
