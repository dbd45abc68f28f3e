//go:build unix

package conformance

import (
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// TestSQLDrivers covers the inbox and the outbox with asyncio, Knex and Drizzle.
func TestSQLDrivers(t *testing.T) {
	in := installed(t)
	env := postgresEnv(startDatabase(t, sqlserver.StartPostgres))
	if in.python != "" {
		t.Run("python", func(t *testing.T) {
			t.Parallel()
			p := project{t: t, dir: t.TempDir(), env: env}
			p.writeRecipe(pythonSQLGuide, "asyncio")
			p.write("test_async.py", doctest.Read(t, "sdk/python/tests/sql_async_cases.py"))
			p.pytest(in.python)
		})
	}
	if in.nodeDir != "" {
		t.Run("typescript", func(t *testing.T) {
			t.Parallel()
			p := nodeProject(t, in.nodeDir, env)
			p.writeRecipe(typescriptSQLGuide, "query-builder")
			p.write("all.mjs", doctest.Read(t, "sdk/typescript/test/sqlbuilders.mjs"))
			p.nodeTest("all.mjs")
		})
	}
}
