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

// allowedImports lists what the deterministic core and the public libraries may import from this
// module. layers_test.go checks the order of the main packages and of the directories in internal.
var allowedImports = map[string][]string{
	"broker/kvkafka": {"broker/internal/adapter", "client/consume", "client/sqloutbox",
		"internal/sys/logthrottle"},
	"broker/kvnats": {"broker/internal/adapter", "client/consume", "client/sqloutbox",
		"internal/sys/logthrottle"},
	"broker/kvrabbitmq":   {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvservicebus": {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvsmq":        {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"broker/kvsqs":        {"broker/internal/adapter", "client/consume", "client/sqloutbox"},
	"client": {"client/consume", "client/inboxfile", "client/internal/convert", "client/internal/engine",
		"client/internal/grace", "client/internal/journal", "client/internal/label", "client/internal/testhook",
		"client/internal/transfer", "internal/state/access", "internal/state/downstream", "internal/state/inboxlimits",
		"internal/sys/backoff", "internal/sys/logthrottle", "internal/sys/typed", "internal/wire/codes",
		"internal/wire/keycheck", "transport/kvoncev1"},
	"client/clienttest": {"client"},
	"client/consume": {"client/internal/grace", "client/internal/label",
		"internal/state/inboxlimits", "internal/sys/backoff", "internal/sys/logthrottle",
		"internal/wire/codes", "internal/wire/keycheck"},
	"client/idempotent": {"client", "client/internal/gincontext", "client/internal/httponce",
		"internal/wire/problem", "internal/wire/requestkey"},
	"client/inboxfile": {},
	"client/kvpgx": {"client/consume", "client/internal/grace", "client/internal/sqldb",
		"client/internal/sqljoin", "client/sqlinbox", "client/sqloutbox"},
	"client/sqlidempotent": {"client/consume", "client/internal/gincontext",
		"client/internal/httponce", "client/internal/sqldb", "client/internal/sqljoin",
		"client/internal/sqlrequest", "client/sqlinbox", "internal/state/downstream",
		"internal/wire/problem"},
	"client/sqlinbox": {"client/consume", "client/inboxfile", "client/internal/grace",
		"client/internal/label", "client/internal/sqldb", "client/internal/sqljoin",
		"client/internal/sqlrequest", "client/internal/transfer", "internal/state/inboxlimits",
		"internal/sys/backoff", "internal/sys/logthrottle"},
	"client/sqloutbox": {"client/consume", "client/internal/grace", "client/internal/label",
		"client/internal/sqldb", "client/sqlinbox", "internal/sys/backoff"},
	"fsm": {"fsm/inbox", "internal/state/access", "internal/state/canon", "internal/state/cow",
		"internal/state/inboxlimits", "registry"},
	"fsm/inbox": {"internal/state/canon", "internal/state/cow", "internal/state/downstream",
		"internal/state/inboxlimits"},
	"internal/state/access":      {"internal/state/canon"},
	"internal/state/canon":       {},
	"internal/state/cow":         {},
	"internal/state/downstream":  {"internal/state/canon"},
	"internal/state/inboxlimits": {},
	"kvoncetest": {"client", "fsm", "internal/cli", "internal/replica", "internal/server/httpapi",
		"internal/server/node", "internal/server/service", "internal/state/access", "transport",
		"transport/kvoncev1"},
	"registry": {"internal/state/canon", "internal/state/cow"},
	"transport": {"internal/state/access", "internal/sys/logthrottle", "internal/wire/budget",
		"internal/wire/multiplex", "internal/wire/protocodec", "transport/kvoncev1"},
	"transport/kvoncev1": {},
}

// public matches the libraries that programs can import.
var public = regexp.MustCompile(`^(client|broker|transport)(/\w+)?$|^kvoncetest$`)

// pure lists the packages that must be deterministic: their results depend only on their arguments.
var pure = []string{"registry", "fsm/inbox", "fsm", "internal/state/access", "internal/state/canon", "internal/state/cow",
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
			if public.MatchString(name) || slices.Contains(pure, name) {
				t.Errorf("package %s is missing from allowedImports", name)
			}
			continue
		}
		for path := range p.Imports {
			target, ours := strings.CutPrefix(path, module)
			if ours && !slices.Contains(allowed, target) {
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
