//go:build unix

package conformance

import (
	"path/filepath"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// withSQLInbox lists the releases that have the SQL inbox, which came with feature level 4.
var withSQLInbox = slow.OldestAndNewest(released.Supporting(4))

// Each language uses the tables and rows that each language of a release wrote. Go's other dialects
// are tested in tests/sql. Like TestConformance, this test is not parallel.
func TestSQLInboxAcrossVersions(t *testing.T) {
	current := installed(t)
	for _, version := range withSQLInbox {
		number, old := released.Numbers[version], current.installRelease(t, version)
		t.Run(number+"/postgres", func(t *testing.T) {
			env := postgresEnv(startDatabase(t, sqlserver.StartPostgres))
			testSharedKeys(t, old.deliverers(t, env), current.deliverers(t, env))
		})
		if current.python == "" {
			continue
		}
		onlyPython := func(t *testing.T, env ...string) {
			testSharedKeys(t, map[string]deliverer{"python": old.pythonDeliverer(t, env)},
				map[string]deliverer{"python": current.pythonDeliverer(t, env)})
		}
		t.Run(number+"/mysql", func(t *testing.T) {
			onlyPython(t, "KVONCE_TEST_DIALECT=mysql", "KVONCE_TEST_MYSQL="+startDatabase(t, sqlserver.StartMariaDB).Socket())
		})
		t.Run(number+"/sqlite", func(t *testing.T) {
			onlyPython(t, "KVONCE_TEST_DIALECT=sqlite", "KVONCE_TEST_SQLITE="+filepath.Join(t.TempDir(), "inbox.db"))
		})
	}
}
