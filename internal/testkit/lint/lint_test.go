// Package lint tests repository rules: import order, a deterministic core and accurate docs.
package lint

import (
	"go/ast"
	"go/types"
	"maps"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/tools/go/packages"

	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

const module = "github.com/kvonce/kvonce/"

// allowedImports lists the packages of this module that each package may import; "*" allows all.
// The test fails for an unlisted package, so every new package must be added here.
var allowedImports = map[string][]string{
	"registry":                            {"internal/canon", "internal/cow"},
	"inbox":                               {"internal/canon", "internal/cow", "internal/downstream", "internal/inboxlimits"},
	"fsm":                                 {"registry", "inbox", "internal/access", "internal/canon", "internal/cow", "internal/inboxlimits"},
	"internal/access":                     {"internal/canon"},
	"internal/audit":                      {"internal/nonblock", "internal/writable"},
	"internal/nonblock":                   {},
	"internal/objectstore":                {"internal/durable", "internal/nonblock", "internal/typed"},
	"internal/objectstore/storetest":      {"internal/objectstore"},
	"internal/shipping":                   {"fsm", "inbox", "internal/backup/parts", "internal/backoff", "internal/backup", "internal/backup/history", "internal/durable", "internal/logthrottle", "internal/nonblock", "internal/objectstore", "internal/progress", "internal/replica", "transport/kvoncev1"},
	"internal/writable":                   {},
	"internal/backup":                     {"fsm", "internal/durable", "inbox"},
	"internal/backup/history":             {"fsm", "internal/canon", "internal/objectstore", "internal/typed"},
	"internal/backup/parts":               {"fsm", "inbox", "internal/backup", "internal/backup/history", "internal/cow", "internal/progress"},
	"internal/backup/replay":              {"fsm", "inbox", "internal/archive", "internal/backoff", "internal/backup", "internal/backup/history", "internal/backup/parts", "internal/objectstore", "internal/progress"},
	"internal/canon":                      {},
	"internal/canon/canontest":            {},
	"internal/backoff":                    {},
	"internal/inboxlimits":                {},
	"internal/downstream":                 {"internal/canon"},
	"internal/cow":                        {},
	"transport":                           {"internal/budget", "internal/access", "internal/multiplex", "internal/wire/protocodec", "transport/kvoncev1", "internal/logthrottle"},
	"internal/budget":                     {"internal/access"},
	"internal/capacity":                   {"fsm"},
	"internal/watch":                      {"fsm"},
	"internal/multiplex":                  {"internal/wire/protocodec", "transport/kvoncev1"},
	"internal/wire/protocodec":            {},
	"transport/kvoncev1":                  {},
	"client":                              {"client/consume", "client/internal/grace", "client/internal/journal", "client/internal/label", "internal/downstream", "internal/backoff", "internal/inboxlimits", "internal/logthrottle", "internal/access", "internal/wire/codes", "internal/wire/protocodec", "internal/secure", "internal/wire/tracecontext", "internal/typed", "transport/kvoncev1"},
	"client/internal/journal":             {"internal/durable", "transport/kvoncev1"},
	"client/consume":                      {"client/internal/grace", "client/internal/label", "internal/backoff", "internal/inboxlimits", "internal/logthrottle", "internal/wire/codes"},
	"client/internal/grace":               {},
	"client/internal/label":               {"internal/inboxlimits"},
	"client/internal/sourcetest":          {"client/consume"},
	"client/sqlinbox":                     {"client/consume", "client/internal/grace", "client/internal/label", "client/internal/sqldb", "internal/backoff", "internal/inboxlimits"},
	"client/sqloutbox":                    {"client/consume", "client/internal/grace", "client/internal/label", "client/internal/sqldb", "client/sqlinbox", "internal/backoff"},
	"client/internal/sqldb":               {"client/consume"},
	"client/kvpgx":                        {"client/consume", "client/internal/grace", "client/internal/sqldb", "client/sqlinbox", "client/sqloutbox"},
	"internal/testkit/smqserver":          {},
	"internal/testkit/sqlserver":          {},
	"client/clienttest":                   {"client"},
	"client/idempotent":                   {"client", "internal/inboxlimits", "internal/wire/accept", "internal/wire/idempotencykey", "internal/wire/kvjson", "internal/wire/problem"},
	"internal/inventory":                  {},
	"internal/raftguard":                  {"internal/inventory", "internal/durable", "internal/nonblock"},
	"internal/archive":                    {"internal/archive/filter", "internal/nonblock", "internal/inventory", "inbox", "internal/canon", "internal/faultpoint", "internal/progress"},
	"internal/archive/filter":             {},
	"internal/progress":                   {},
	"internal/durable":                    {},
	"internal/typed":                      {},
	"internal/bench":                      {"client", "internal/clientpool", "internal/watchdog"},
	"internal/drill":                      {"client", "internal/clientpool", "internal/watchdog"},
	"internal/clientpool":                 {"client"},
	"internal/watchdog":                   {},
	"internal/cli":                        {"internal/typed"},
	"internal/testkit/freeport":           {},
	"internal/testkit/lockedbuffer":       {},
	"internal/testkit/identitymodel":      {},
	"internal/testkit/incidentmodel":      {},
	"internal/testkit/parallel":           {},
	"internal/testkit/slow":               {},
	"internal/testkit/doctest":            {},
	"internal/testkit/testcache":          {},
	"internal/localadmin":                 {},
	"internal/wire/tracecontext":          {},
	"internal/certs":                      {"internal/typed", "internal/durable"},
	"internal/secure":                     {"internal/typed"},
	"internal/protection":                 {"fsm", "internal/access", "internal/canon", "internal/durable"},
	"internal/replica":                    {"fsm", "registry", "internal/faultpoint", "internal/raftguard", "internal/watch", "internal/wire/tracecontext", "transport/kvoncev1", "internal/logthrottle", "inbox", "internal/archive", "internal/progress"},
	"internal/service":                    {"internal/capacity", "internal/inboxlimits", "internal/typed", "internal/budget", "fsm", "registry", "inbox", "internal/access", "internal/audit", "internal/backup", "internal/canon", "internal/protection", "internal/raftguard", "internal/replica", "internal/watch", "internal/wire/tracecontext", "transport", "transport/kvoncev1"},
	"internal/node":                       {"internal/typed", "internal/raftguard", "internal/backup/history", "internal/backup/replay", "internal/objectstore", "internal/budget", "fsm", "internal/access", "internal/audit", "internal/backup", "internal/cluster", "internal/datadir", "internal/faultpoint", "internal/localadmin", "internal/nonblock", "internal/protection", "internal/replica", "internal/secure", "internal/service", "internal/shipping", "internal/writable", "transport", "transport/kvoncev1", "internal/archive", "internal/progress"},
	"internal/cluster":                    {"fsm", "internal/datadir", "internal/multiplex", "internal/raftguard", "internal/replica", "internal/secure", "internal/service", "transport", "transport/kvoncev1"},
	"internal/datadir":                    {"internal/inventory", "fsm", "internal/backup/replay", "internal/durable", "internal/faultpoint", "internal/protection", "internal/raftguard", "internal/replica", "inbox", "internal/archive", "internal/progress"},
	"internal/logthrottle":                {},
	"internal/wire/problem":               {},
	"internal/faultpoint":                 {},
	"internal/testkit/memcluster":         {"fsm", "internal/audit", "internal/replica", "internal/service", "transport", "transport/kvoncev1"},
	"internal/wire/accept":                {},
	"internal/wire/codes":                 {},
	"internal/wire/idempotencykey":        {},
	"internal/wire/kvjson":                {"internal/inboxlimits", "transport/kvoncev1"},
	"internal/console":                    {},
	"internal/httpapi":                    {"internal/budget", "internal/console", "internal/wire/accept", "internal/access", "internal/wire/codes", "internal/wire/idempotencykey", "internal/wire/kvjson", "internal/service", "transport", "transport/kvoncev1", "internal/wire/problem"},
	"internal/localcluster":               {"internal/certs", "internal/durable", "internal/secure", "client", "transport/kvoncev1"},
	"internal/testkit/lint":               {},
	"internal/testkit/released":           {},
	"internal/testkit/released/api":       {"internal/testkit/released"},
	"internal/testkit/released/record":    {"client", "fsm", "internal/testkit/freeport", "internal/testkit/released", "transport/kvoncev1"},
	"internal/localcluster/clustertest":   {"internal/testkit/freeport", "internal/localcluster", "internal/testkit/testcache"},
	"broker/internal/adapter":             {"client/consume", "client/sqloutbox", "internal/backoff"},
	"broker/internal/conformance":         {"broker/internal/adapter", "client", "client/sqloutbox", "internal/localcluster", "internal/localcluster/clustertest", "internal/testkit/doctest", "internal/testkit/lockedbuffer", "internal/testkit/slow", "jepsen/proxy", "transport/kvoncev1"},
	"broker/internal/springtest":          {},
	"broker/kvkafka":                      {"broker/internal/adapter", "client/consume", "client/sqloutbox", "internal/logthrottle"},
	"broker/kvnats":                       {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvservicebus":                 {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvrabbitmq":                   {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvsmq":                        {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvsqs":                        {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"internal/supervise":                  {},
	"internal/testkit/brokerserver":       {"internal/testkit/freeport", "internal/testkit/slow"},
	"internal/testkit/s3server":           {"internal/objectstore", "internal/testkit/brokerserver"},
	"internal/testkit/released/consumers": {},
	"jepsen":                              {},
	"jepsen/history":                      {},
	"jepsen/check":                        {"jepsen/history"},
	"jepsen/workload":                     {"client", "client/consume", "transport/kvoncev1", "jepsen/history"},
	"jepsen/payment":                      {"client", "jepsen/history", "jepsen/workload"},
	"jepsen/bucket":                       {"internal/testkit/s3server"},
	"jepsen/fault":                        {"client", "internal/localcluster", "jepsen/bucket", "jepsen/cluster", "jepsen/history", "jepsen/lossfs", "jepsen/proxy", "jepsen/workload"},
	"jepsen/scenario":                     {"internal/testkit/released", "client", "fsm", "transport/kvoncev1", "jepsen/bucket", "jepsen/check", "jepsen/cluster", "jepsen/fault", "jepsen/history", "jepsen/lossfs", "jepsen/payment", "jepsen/proxy", "jepsen/workload"},
	"jepsen/report":                       {"jepsen/check", "jepsen/history"},
	"jepsen/cmd/jepsen":                   {"*"},
	"jepsen/planted":                      {},
	"jepsen/proxy":                        {},
	"jepsen/cluster":                      {"client", "transport/kvoncev1", "internal/localadmin", "internal/localcluster", "jepsen/proxy"},
	"jepsen/lossfs":                       {},
	"sdk/conformance":                     {},
	"docs/picture":                        {"client", "internal/localcluster"},
	"cmd/kvnode":                          {"*"},
	"cmd/kvclient":                        {"*"},

	"broker/internal/conformance/servicebusdriver": {"broker/internal/conformance", "broker/kvservicebus", "client"},

	"broker/internal/conformance/kafkadriver":  {"broker/internal/conformance", "internal/testkit/brokerserver", "internal/testkit/freeport", "internal/testkit/slow"},
	"broker/internal/conformance/rabbitdriver": {"broker/internal/conformance", "internal/testkit/brokerserver"},
	"broker/internal/conformance/smqdriver":    {"broker/internal/conformance", "broker/kvsmq", "client/consume", "internal/testkit/smqserver"},
}

// pure lists the packages that must be deterministic: their results depend only on their arguments.
var pure = []string{"registry", "inbox", "fsm", "internal/access", "internal/canon", "internal/cow",
	"internal/downstream", "internal/inboxlimits"}

// impure lists the packages that a deterministic package must not import directly.
var impure = []string{"time", "math/rand", "math/rand/v2", "crypto/rand", "os", "net", "sync", "sync/atomic", "context", "log", "log/slog"}

// root is the module's directory.
const root = "../../.."

// syntaxMode loads what most tests need. Type checking the whole module would take several seconds.
const syntaxMode = packages.NeedName | packages.NeedImports | packages.NeedSyntax | packages.NeedFiles

// loaded parses all packages of the module once, for all tests.
var loaded = sync.OnceValues(func() ([]*packages.Package, error) {
	return packages.Load(&packages.Config{Mode: syntaxMode, Dir: root}, "./...")
})

// load returns all packages of the module, without types.
func load(t *testing.T) []*packages.Package {
	t.Helper()
	pkgs, err := loaded()
	requireLoaded(t, pkgs, err)
	require.Greater(t, len(pkgs), 8, "too few packages were loaded")
	return pkgs
}

// loadTypes type-checks the named packages of the module.
func loadTypes(t *testing.T, names ...string) []*packages.Package {
	t.Helper()
	var paths []string
	for _, name := range names {
		paths = append(paths, module+name)
	}
	pkgs, err := packages.Load(&packages.Config{Mode: syntaxMode | packages.NeedTypes | packages.NeedTypesInfo, Dir: root}, paths...)
	requireLoaded(t, pkgs, err)
	require.Len(t, pkgs, len(names))
	return pkgs
}

func requireLoaded(t *testing.T, pkgs []*packages.Package, err error) {
	t.Helper()
	testcache.DependsOn(t, root)
	require.NoError(t, err)
	for _, p := range pkgs {
		require.Empty(t, p.Errors, p.PkgPath)
	}
}

func TestPackagesImportOnlyAllowedPackages(t *testing.T) {
	stale := maps.Clone(allowedImports)
	for _, p := range load(t) {
		name := strings.TrimPrefix(p.PkgPath, module)
		delete(stale, name)
		allowed, known := allowedImports[name]
		if !known {
			t.Errorf("package %s is missing from allowedImports", name)
			continue
		}
		for path := range p.Imports {
			target, ours := strings.CutPrefix(path, module)
			if ours && !slices.Contains(allowed, target) && !slices.Contains(allowed, "*") {
				t.Errorf("%s imports %s; it may import %v", name, target, allowed)
			}
		}
	}
	require.Empty(t, stale, "allowedImports lists packages that do not exist")
}

// A program that keeps its keys in SQL must not link the cluster's client, even indirectly.
func TestConsumerPackagesDoNotDependOnTheClusterClient(t *testing.T) {
	t.Parallel()
	testcache.DependsOn(t, root)
	list := exec.Command("go", "list", "-C", root, "-f", "{{.ImportPath}} {{join .Deps \" \"}}",
		"./client/consume", "./client/sqlinbox", "./client/sqloutbox", "./client/kvpgx", "./broker/kv...")
	out, err := list.Output()
	require.NoError(t, err)
	require.Greater(t, strings.Count(string(out), "\n"), 5)
	forbidden := regexp.MustCompile(`kvonce/(client$|transport)|grpc|protobuf|bbolt|opentelemetry`)
	for line := range strings.Lines(string(out)) {
		paths := strings.Fields(line)
		if i := slices.IndexFunc(paths, forbidden.MatchString); i >= 0 {
			t.Errorf("%s depends on %s", paths[0], paths[i])
		}
	}
}

func TestCorePackagesAreDeterministic(t *testing.T) {
	t.Parallel()
	for _, p := range loadTypes(t, pure...) {
		for path := range p.Imports {
			if slices.Contains(impure, path) {
				t.Errorf("%s imports %s", p.PkgPath, path)
			}
		}
		for _, f := range p.Syntax {
			ast.Inspect(f, func(n ast.Node) bool {
				if what := impurity(p.TypesInfo, n); what != "" {
					t.Errorf("%s: %s", p.Fset.Position(n.Pos()), what)
				}
				return true
			})
		}
	}
}

// impurity returns the nondeterministic construct that n represents, or "" if there is none.
func impurity(info *types.Info, n ast.Node) string {
	switch n := n.(type) {
	case *ast.GoStmt:
		return "go statement"
	case *ast.ChanType, *ast.SendStmt, *ast.SelectStmt:
		return "channel"
	case *ast.RangeStmt:
		if _, ok := info.TypeOf(n.X).Underlying().(*types.Map); ok {
			return "range over a map"
		}
	}
	return ""
}
