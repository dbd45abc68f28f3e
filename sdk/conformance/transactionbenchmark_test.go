//go:build unix && benchmark

package conformance

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// TestInTransactionCost compares TypeScript's inTransaction with each library's own transaction.
func TestInTransactionCost(t *testing.T) {
	nodeDir := installed(t).nodeDir
	require.NotEmpty(t, nodeDir, "set %s", nodeVariable)
	server := startDatabase(t, func(...string) (*sqlserver.Server, error) { return sqlserver.StartPostgres("fsync=on") })
	p := nodeProject(t, nodeDir, postgresEnv(server))
	p.write("benchmark.mjs", doctest.Read(t, "sdk/conformance/testdata/transactions/benchmark.mjs"))
	t.Log("\n" + p.run("node", "benchmark.mjs"))
}
