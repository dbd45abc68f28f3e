//go:build unix

package conformance

import (
	"path/filepath"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// TestSQLDrivers covers the inbox and the outbox with asyncio, and with Node.js's query builders and ORMs.
func TestSQLDrivers(t *testing.T) {
	in := installed(t)
	env := postgresEnv(startDatabase(t, sqlserver.StartPostgres))
	if in.python != "" {
		t.Run("python", func(t *testing.T) {
			t.Parallel()
			p := project{t: t, dir: t.TempDir(), env: env}
			p.copyExamples("python", "async_ledger.py")
			p.copyExamples("python/sql", "api.py")
			p.write("wallets.py", doctest.Read(t, "sdk/conformance/testdata/existing/async_wallets.py"))
			p.write("test_async.py", doctest.Read(t, "sdk/python/tests/sql_async_cases.py"))
			p.pytest(in.python)
		})
	}
	if in.nodeDir != "" {
		t.Run("typescript", func(t *testing.T) {
			t.Parallel()
			p := nodeProject(t, in.nodeDir, env)
			p.copyExamples("orms", "apply.mjs", "knex.mjs", "drizzle.mjs")
			p.write("all.mjs", doctest.Read(t, "sdk/typescript/test/sqlbuilders.mjs"))
			p.nodeTest("all.mjs")
		})
		t.Run("typescript orms", func(t *testing.T) {
			t.Parallel()
			// The samples use the default tables, which the other tests must not find.
			testTypeScriptORMs(t, in.nodeDir, postgresEnv(startDatabase(t, sqlserver.StartPostgres)))
		})
	}
}

// copyExamples copies files from a directory of examples.
func (p project) copyExamples(dir string, names ...string) {
	for _, name := range names {
		p.write(name, doctest.Read(p.t, "examples/"+dir+"/"+name))
	}
}

const prismaSchema = `generator client {
  provider = "prisma-client-js"
  output   = "./generated"
}
datasource db {
  provider = "postgresql"
}
model Debit {
  id      Int @id @default(autoincrement())
  payment String?
  cents   Int
  @@map("debits")
}
`

func testTypeScriptORMs(t *testing.T, nodeDir string, env []string) {
	// Prisma would otherwise look for updates, and download an engine that only migrations need.
	p := nodeProject(t, nodeDir, append(env, "CHECKPOINT_DISABLE=1", "PRISMA_SCHEMA_ENGINE_BINARY=/bin/false"))
	p.write("schema.prisma", prismaSchema)
	p.run("node", filepath.Join(nodeDir, "node_modules/prisma/build/index.js"), "generate")
	p.copyExamples("orms", "apply.mjs", "typeorm.mjs", "sequelize.mjs", "kysely.mjs", "prisma.mjs", "adapter.mjs")

	p.write("types.mts", doctest.Read(t, "sdk/typescript/test/sqlormtypes.mts"))
	p.write("tsconfig.json", `{"include": ["*.mjs", "*.mts"], "compilerOptions": {"strict": true, "noImplicitAny": false,
		"checkJs": true, "noEmit": true, "skipLibCheck": true, "module": "nodenext", "types": ["node"]}}`)
	p.run(filepath.Join(nodeDir, "node_modules/.bin/tsc"))

	p.copyExamples("orms", "knex.mjs", "drizzle.mjs")
	for _, name := range []string{"sqlorms.mjs", "sqlcommits.mjs", "sqlstraywrites.mjs", "sqlpools.mjs"} {
		p.write(name, doctest.Read(t, "sdk/typescript/test/"+name))
		p.nodeTest(name)
	}
}
