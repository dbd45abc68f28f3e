//go:build unix

package conformance

import (
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// Each subtest has its own server, because it restarts it or makes its commits wait.
func TestSQLOutbox(t *testing.T) {
	in := installed(t)
	newEnv := func(t *testing.T) []string {
		return append(postgresEnv(startDatabase(t, sqlserver.StartPostgres)),
			"KVONCE_TEST_EVENTS="+doctest.Path(t, "client/sqloutbox/testdata/events.json"))
	}
	tests := map[string]func(*testing.T){}
	if in.python != "" {
		tests["python"] = func(t *testing.T) {
			socket := startDatabase(t, sqlserver.StartSelected).Socket()
			p := project{t: t, dir: t.TempDir(), env: append(newEnv(t), "KVONCE_TEST_MYSQL="+socket)}
			p.write("test_outbox.py", doctest.Read(t, "sdk/python/tests/outbox_cases.py"))
			p.write("test_tenants.py", doctest.Read(t, "sdk/python/tests/tenant_cases.py"))
			p.pytest(in.python)
		}
	}
	if in.nodeDir != "" {
		tests["typescript"] = func(t *testing.T) {
			p := nodeProject(t, in.nodeDir, newEnv(t))
			p.write("outbox.mjs", doctest.Read(t, "sdk/typescript/test/outbox.mjs"))
			p.nodeTest("outbox.mjs")
			p.write("tenants.mjs", doctest.Read(t, "sdk/typescript/test/tenants.mjs"))
			p.nodeTest("tenants.mjs")
		}
	}
	programs := in.outboxPrograms(t)
	for language := range programs {
		tests["relay in "+language] = func(t *testing.T) { testSharedEvents(t, programs, language) }
	}
	runConcurrently(t, tests, func(t *testing.T, test func(*testing.T)) { test(t) })
}

// outboxProgram has one language's commands. add takes the IDs of pays.
type outboxProgram struct {
	dir        string
	add, relay []string
}

func (in installation) outboxPrograms(t *testing.T) map[string]outboxProgram {
	binary := []string{filepath.Join(t.TempDir(), "outbox")}
	project{t: t, dir: doctest.Path(t, "examples")}.
		run("go", "build", "-o", binary[0], doctest.Path(t, "sdk/conformance/testdata/outbox/main.go"))
	programs := map[string]outboxProgram{"go": {"", binary, binary}}
	if in.python != "" {
		p := project{t: t, dir: t.TempDir()}
		p.writeRecipe(pythonSQLGuide, "outbox-python")
		p.copyExamples("python/sql", "relay.py")
		p.write("add.py", "import sys, accounts\nfor id in sys.argv[1:]: accounts.pay(id, 'é', 5)")
		programs["python"] = outboxProgram{p.dir, []string{in.python, "add.py"}, []string{in.python, "relay.py"}}
	}
	if in.nodeDir != "" {
		p := nodeProject(t, in.nodeDir, nil)
		p.writeRecipe(typescriptSQLGuide, "outbox-typescript")
		p.copyExamples("typescript", "relay.mjs", "parking.mjs")
		p.write("add.mjs", `import { db, pay } from "./accounts.mjs";
			for (const id of process.argv.slice(2)) await pay(id, "é", 5);
			await db.destroy();`)
		programs["typescript"] = outboxProgram{p.dir, []string{"node", "add.mjs"}, []string{"node", "relay.mjs"}}
	}
	return programs
}

// testSharedEvents checks that one language relays the events of all, in order, although the receiver
// rejects the first one and the database crashes.
func testSharedEvents(t *testing.T, programs map[string]outboxProgram, relay string) {
	server := startDatabase(t, sqlserver.StartPostgres)
	url, received := startPaymentReceiver(t)
	env := append(postgresEnv(server), "STATEMENTS_URL="+url)
	var want []string
	add := func(language, id string) {
		p := programs[language]
		project{t: t, dir: p.dir, env: env}.run(p.add[0], slices.Concat(p.add[1:], []string{id, id + " 🔑"})...)
		want = append(want, id+"/paid", id+" 🔑/paid")
	}
	for _, language := range slices.Sorted(maps.Keys(programs)) { // Go is first, and creates the accounts.
		add(language, language)
	}
	project{t: t, dir: programs[relay].dir, env: env}.start(nil, programs[relay].relay...)
	eventually(t, "an event arrives", func() bool { return len(received()) > 0 })
	server.Kill()
	require.NoError(t, server.Start())
	add("go", "after the crash")
	eventually(t, "all events arrive", func() bool { return len(received()) >= len(want) })
	require.Equal(t, want, received())
}

// startPaymentReceiver rejects its first request, and lists the keys of the others without duplicates.
func startPaymentReceiver(t *testing.T) (url string, received func() []string) {
	var mu sync.Mutex
	var keys []string
	requests := 0
	server := newServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return // The relay was killed.
		}
		id := strings.TrimSuffix(r.Header.Get("Idempotency-Key"), "/paid")
		assert.JSONEq(t, `{"id": "`+id+`", "account": "é", "cents": 5}`, string(body))
		assert.Equal(t, []string{"/payments", "é", "application/json"},
			[]string{r.URL.Path, r.Header.Get("Order-Key"), r.Header.Get("Content-Type")})
		mu.Lock()
		defer mu.Unlock()
		if requests++; requests == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		} else if key := r.Header.Get("Idempotency-Key"); !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}))
	server.Start()
	t.Cleanup(server.Close)
	return server.URL, func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(keys)
	}
}
