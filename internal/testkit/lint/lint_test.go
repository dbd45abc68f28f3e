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
	"kvoncetest":                            {"client", "fsm", "internal/cli", "internal/replica", "internal/server/httpapi", "internal/server/node", "internal/server/service", "internal/state/access", "transport", "transport/kvoncev1"},
	"registry":                              {"internal/state/canon", "internal/state/cow"},
	"inbox":                                 {"internal/state/canon", "internal/state/cow", "internal/state/downstream", "internal/state/inboxlimits"},
	"fsm":                                   {"registry", "inbox", "internal/state/access", "internal/state/canon", "internal/state/cow", "internal/state/inboxlimits"},
	"internal/state/access":                 {"internal/state/canon"},
	"internal/server/audit":                 {"internal/sys/nonblock", "internal/sys/writable"},
	"internal/sys/nonblock":                 {},
	"internal/backup/objectstore":           {"internal/sys/durable", "internal/sys/nonblock", "internal/sys/typed"},
	"internal/backup/mountpoint":            {"internal/sys/durable"},
	"internal/backup/objectstore/storetest": {"internal/backup/objectstore"},
	"internal/backup/shipping":              {"fsm", "inbox", "internal/backup/parts", "internal/sys/backoff", "internal/backup", "internal/backup/history", "internal/sys/durable", "internal/sys/logthrottle", "internal/sys/nonblock", "internal/backup/objectstore", "internal/sys/progress", "internal/replica", "transport/kvoncev1"},
	"internal/sys/writable":                 {},
	"internal/backup":                       {"fsm", "internal/sys/durable", "inbox"},
	"internal/backup/history":               {"fsm", "internal/state/canon", "internal/backup/objectstore", "internal/sys/typed"},
	"internal/backup/parts":                 {"fsm", "inbox", "internal/backup", "internal/backup/history", "internal/state/cow", "internal/sys/progress"},
	"internal/backup/replay":                {"fsm", "inbox", "internal/replica/archive", "internal/sys/backoff", "internal/backup", "internal/backup/history", "internal/backup/parts", "internal/backup/objectstore", "internal/sys/progress"},
	"internal/state/canon":                  {},
	"internal/state/canon/canontest":        {},
	"internal/sys/boltfile":                 {},
	"internal/sys/backoff":                  {},
	"internal/state/inboxlimits":            {},
	"internal/state/downstream":             {"internal/state/canon"},
	"internal/state/cow":                    {},
	"transport":                             {"internal/wire/budget", "internal/state/access", "internal/wire/multiplex", "internal/wire/protocodec", "transport/kvoncev1", "internal/sys/logthrottle"},
	"internal/wire/budget":                  {"internal/state/access"},
	"internal/server/capacity":              {"fsm"},
	"internal/replica/fairqueue":            {"fsm", "inbox", "registry"},
	"internal/replica/watch":                {"fsm"},
	"internal/wire/forwarding":              {"internal/wire/budget", "internal/wire/protocodec", "transport/kvoncev1"},
	"internal/wire/multiplex":               {"internal/wire/protocodec", "transport/kvoncev1"},
	"internal/wire/protocodec":              {},
	"transport/kvoncev1":                    {},
	"client":                                {"client/consume", "client/internal/grace", "client/internal/journal", "client/inboxfile", "client/internal/transfer", "client/internal/label", "internal/state/downstream", "internal/sys/backoff", "internal/state/inboxlimits", "internal/sys/logthrottle", "internal/state/access", "internal/wire/codes", "internal/wire/protocodec", "internal/wire/secure", "internal/wire/tracecontext", "internal/sys/typed", "transport/kvoncev1"},
	"client/internal/journal":               {"internal/sys/boltfile", "internal/sys/durable", "transport/kvoncev1"},
	"client/consume":                        {"client/internal/grace", "client/internal/label", "internal/sys/backoff", "internal/state/inboxlimits", "internal/sys/logthrottle", "internal/wire/codes"},
	"client/inboxfile":                      {},
	"client/internal/transfer":              {"internal/sys/textstream", "client/consume", "client/inboxfile", "client/internal/keyfile", "client/internal/label", "internal/state/inboxlimits"},
	"client/internal/grace":                 {},
	"client/internal/keyfile":               {"internal/sys/textstream", "internal/state/inboxlimits"},
	"client/internal/label":                 {"internal/state/inboxlimits"},
	"client/internal/sourcetest":            {"client/consume"},
	"client/sqlidempotent":                  {"client/consume", "client/internal/gincontext", "client/internal/httponce", "client/internal/sqldb", "client/internal/sqljoin", "client/internal/sqlrequest", "client/sqlinbox", "internal/state/downstream", "internal/wire/problem"},
	"client/internal/sqlrequest":            {"client/consume", "client/internal/sqldb", "client/internal/sqljoin", "internal/sys/backoff"},
	"client/internal/sqljoin":               {"client/consume", "client/internal/gincontext", "client/internal/sqldb"},
	"client/sqlinbox":                       {"client/internal/sqljoin", "client/internal/sqlrequest", "client/consume", "client/internal/grace", "client/internal/label", "client/inboxfile", "client/internal/transfer", "client/internal/sqldb", "internal/sys/backoff", "internal/sys/logthrottle", "internal/state/inboxlimits"},
	"client/sqloutbox":                      {"client/consume", "client/internal/grace", "client/internal/label", "client/internal/sqldb", "client/sqlinbox", "internal/sys/backoff"},
	"client/internal/sqldb":                 {"client/consume"},
	"client/kvpgx":                          {"client/consume", "client/internal/grace", "client/internal/sqldb", "client/internal/sqljoin", "client/sqlinbox", "client/sqloutbox"},
	"internal/testkit/smqserver":            {},
	"internal/testkit/sqlserver":            {},
	"client/clienttest":                     {"client"},
	"client/idempotent":                     {"client", "client/internal/gincontext", "client/internal/httponce", "internal/wire/problem", "internal/wire/requestkey"},
	"client/internal/gincontext":            {},
	"client/internal/httponce":              {"client/consume", "client/internal/gincontext", "internal/state/inboxlimits", "internal/wire/accept", "internal/wire/idempotencykey", "internal/wire/jsonsyntax", "internal/wire/problem", "internal/wire/requestkey"},
	"internal/wire/jsonsyntax":              {},
	"internal/sys/inventory":                {},
	"internal/replica/raftguard":            {"internal/sys/boltfile", "internal/sys/inventory", "internal/sys/durable", "internal/sys/nonblock"},
	"internal/replica/archive":              {"fsm", "internal/replica/archive/filter", "internal/sys/nonblock", "internal/sys/inventory", "inbox", "internal/state/canon", "internal/sys/faultpoint", "internal/sys/progress"},
	"internal/replica/archive/filter":       {},
	"internal/sys/progress":                 {},
	"internal/sys/durable":                  {},
	"internal/sys/textstream":               {},
	"internal/sys/typed":                    {},
	"internal/cli/bench":                    {"client", "internal/cli/clientpool", "internal/cli/watchdog", "internal/server/capacity"},
	"internal/cli/drill":                    {"client", "internal/cli/clientpool", "internal/cli/watchdog"},
	"internal/cli/clientpool":               {"client"},
	"internal/cli/watchdog":                 {},
	"internal/cli":                          {"internal/sys/typed"},
	"internal/testkit/freeport":             {},
	"internal/testkit/lockedbuffer":         {},
	"internal/testkit/identitymodel":        {},
	"internal/testkit/incidentmodel":        {},
	"internal/testkit/parallel":             {},
	"internal/testkit/slow":                 {},
	"internal/testkit/doctest":              {},
	"internal/testkit/testcache":            {},
	"internal/server/localadmin":            {},
	"internal/wire/tracecontext":            {},
	"internal/wire/certs":                   {"internal/sys/typed", "internal/sys/durable"},
	"internal/wire/secure":                  {"internal/sys/logthrottle", "internal/sys/typed"},
	"internal/server/protection":            {"fsm", "internal/state/access", "internal/state/canon", "internal/sys/durable"},
	"internal/replica":                      {"fsm", "registry", "internal/sys/faultpoint", "internal/replica/raftguard", "internal/replica/watch", "internal/wire/tracecontext", "transport/kvoncev1", "internal/sys/logthrottle", "inbox", "internal/replica/archive", "internal/sys/progress", "internal/replica/fairqueue"},
	"internal/server/health":                {"fsm", "inbox", "internal/replica", "internal/server/capacity", "internal/state/access", "internal/sys/typed", "transport/kvoncev1", "internal/state/inboxlimits"},
	"internal/server/service":               {"internal/wire/forwarding", "internal/server/health", "internal/state/inboxlimits", "internal/sys/typed", "internal/wire/budget", "fsm", "registry", "inbox", "internal/state/access", "internal/server/audit", "internal/backup", "internal/state/canon", "internal/server/protection", "internal/replica/raftguard", "internal/replica", "internal/replica/watch", "internal/wire/tracecontext", "transport", "transport/kvoncev1", "internal/replica/fairqueue"},
	"internal/server/node":                  {"internal/server/health", "internal/backup/mountpoint", "internal/sys/typed", "internal/replica/raftguard", "internal/backup/history", "internal/backup/replay", "internal/backup/objectstore", "internal/wire/budget", "fsm", "internal/state/access", "internal/server/audit", "internal/backup", "internal/server/cluster", "internal/server/datadir", "internal/sys/faultpoint", "internal/server/localadmin", "internal/sys/nonblock", "internal/server/protection", "internal/replica", "internal/wire/secure", "internal/server/service", "internal/backup/shipping", "internal/sys/writable", "transport", "transport/kvoncev1", "internal/replica/archive", "internal/sys/progress"},
	"internal/server/cluster":               {"internal/wire/forwarding", "internal/wire/protocodec", "fsm", "internal/server/datadir", "internal/wire/multiplex", "internal/replica/raftguard", "internal/replica", "internal/wire/secure", "internal/server/service", "transport", "transport/kvoncev1"},
	"internal/server/datadir":               {"internal/sys/inventory", "fsm", "internal/backup/replay", "internal/sys/durable", "internal/sys/faultpoint", "internal/server/protection", "internal/replica/raftguard", "internal/replica", "inbox", "internal/replica/archive", "internal/sys/progress"},
	"internal/sys/logthrottle":              {},
	"internal/wire/problem":                 {},
	"internal/sys/faultpoint":               {},
	"internal/testkit/memcluster":           {"internal/wire/forwarding", "fsm", "internal/server/audit", "internal/replica", "internal/server/service", "transport", "transport/kvoncev1"},
	"internal/wire/accept":                  {},
	"internal/wire/codes":                   {},
	"internal/wire/idempotencykey":          {},
	"internal/wire/requestkey":              {},
	"internal/wire/kvjson":                  {"internal/wire/jsonsyntax", "internal/state/inboxlimits", "transport/kvoncev1"},
	"internal/server/console":               {},
	"internal/server/httpapi":               {"internal/wire/jsonsyntax", "internal/server/health", "internal/sys/logthrottle", "internal/wire/budget", "internal/server/console", "internal/wire/accept", "internal/state/access", "internal/wire/codes", "internal/wire/idempotencykey", "internal/wire/kvjson", "internal/server/service", "transport", "transport/kvoncev1", "internal/wire/problem"},
	"internal/cli/localcluster":             {"internal/wire/certs", "internal/sys/durable", "internal/wire/secure", "client", "transport/kvoncev1"},
	"internal/testkit/refdoc":               {"internal/testkit/doctest"},
	"internal/testkit/rules":                {},
	"internal/testkit/lint":                 {},
	"internal/testkit/released":             {},
	"internal/testkit/released/api":         {"internal/testkit/slow", "internal/testkit/released"},
	"internal/testkit/released/javaapi":     {"internal/testkit/slow", "internal/testkit/released"},
	"internal/testkit/released/record":      {"client", "fsm", "internal/testkit/freeport", "internal/testkit/released", "transport/kvoncev1"},
	"internal/testkit/clustertest":          {"internal/testkit/freeport", "internal/cli/localcluster", "internal/testkit/testcache"},
	"broker/internal/adapter":               {"client/consume", "client/sqloutbox", "internal/sys/backoff"},
	"broker/internal/conformance":           {"broker/internal/adapter", "client", "client/sqloutbox", "internal/cli/localcluster", "internal/testkit/clustertest", "internal/testkit/doctest", "internal/testkit/lockedbuffer", "internal/testkit/slow", "jepsen/proxy", "transport/kvoncev1"},
	"broker/internal/springtest":            {},
	"broker/kvkafka":                        {"broker/internal/adapter", "client/consume", "client/sqloutbox", "internal/sys/logthrottle"},
	"broker/kvnats":                         {"broker/internal/adapter", "client/consume", "client/sqloutbox", "internal/sys/logthrottle"},
	"broker/kvservicebus":                   {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvrabbitmq":                     {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvsmq":                          {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvsqs":                          {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"internal/cli/supervise":                {},
	"internal/testkit/brokerserver":         {"internal/testkit/freeport", "internal/testkit/slow"},
	"internal/testkit/s3server":             {"internal/backup/objectstore", "internal/testkit/brokerserver"},
	"internal/testkit/released/consumers":   {},
	"jepsen":                                {},
	"jepsen/history":                        {},
	"jepsen/check":                          {"jepsen/history"},
	"jepsen/workload":                       {"client", "client/consume", "transport/kvoncev1", "jepsen/history"},
	"jepsen/payment":                        {"client", "jepsen/history", "jepsen/workload"},
	"jepsen/bucket":                         {"internal/testkit/s3server"},
	"jepsen/fault":                          {"client", "internal/cli/localcluster", "jepsen/bucket", "jepsen/cluster", "jepsen/history", "jepsen/lossfs", "jepsen/proxy", "jepsen/workload"},
	"jepsen/scenario":                       {"internal/wire/certs", "internal/testkit/released", "client", "fsm", "transport/kvoncev1", "jepsen/bucket", "jepsen/check", "jepsen/cluster", "jepsen/fault", "jepsen/history", "jepsen/lossfs", "jepsen/payment", "jepsen/proxy", "jepsen/workload"},
	"jepsen/sim":                            {},
	"jepsen/report":                         {"jepsen/check", "jepsen/history"},
	"jepsen/cmd/jepsen":                     {"*"},
	"jepsen/planted":                        {},
	"jepsen/proxy":                          {},
	"jepsen/cluster":                        {"client", "transport/kvoncev1", "internal/server/localadmin", "internal/cli/localcluster", "jepsen/proxy"},
	"jepsen/lossfs":                         {},
	"sdk/conformance":                       {},
	"tests":                                 {},
	"docs/picture":                          {"client", "internal/cli/localcluster"},
	"cmd/kvnode":                            {"*"},
	"cmd/kvclient":                          {"internal/sys/textstream", "*"},

	"broker/internal/conformance/servicebusdriver": {"broker/internal/conformance", "broker/kvservicebus", "client"},

	"broker/internal/conformance/kafkadriver":  {"broker/internal/conformance", "internal/testkit/brokerserver", "internal/testkit/freeport", "internal/testkit/slow"},
	"broker/internal/conformance/rabbitdriver": {"broker/internal/conformance", "internal/testkit/brokerserver"},
	"broker/internal/conformance/smqdriver":    {"broker/internal/conformance", "broker/kvsmq", "client/consume", "internal/testkit/smqserver"},
}

// pure lists the packages that must be deterministic: their results depend only on their arguments.
var pure = []string{"registry", "inbox", "fsm", "internal/state/access", "internal/state/canon", "internal/state/cow",
	"internal/state/downstream", "internal/state/inboxlimits"}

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
		"./client/consume", "./client/sql...", "./client/kvpgx", "./broker/kv...")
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
