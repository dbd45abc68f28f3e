// Package lint holds the rules of the tree that a compiler doesn't know, as tests.
package lint

import (
	"go/ast"
	"go/types"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/tools/go/packages"

	"github.com/kvonce/kvonce/internal/testcache"
)

const module = "github.com/kvonce/kvonce/"

// arrows says what a package may import of ours; "*" is anything. A package that isn't named here fails the test,
// so that a new room gets its arrows when it is made.
var arrows = map[string][]string{
	"registry":                          {"internal/canon", "internal/cow"},
	"inbox":                             {"internal/canon", "internal/cow"},
	"fsm":                               {"registry", "inbox", "internal/access", "internal/canon", "internal/cow"},
	"internal/access":                   {"internal/canon"},
	"internal/audit":                    {"internal/writable"},
	"internal/writable":                 {},
	"internal/backup":                   {"fsm", "internal/durable"},
	"internal/canon":                    {},
	"internal/canon/canontest":          {},
	"internal/cow":                      {},
	"transport":                         {"internal/access", "internal/protocodec", "transport/kvoncev1"},
	"internal/protocodec":               {},
	"transport/kvoncev1":                {},
	"client":                            {"client/internal/journal", "internal/access", "internal/codes", "internal/protocodec", "internal/secure", "internal/tracecontext", "internal/typed", "transport/kvoncev1"},
	"client/internal/journal":           {"internal/durable", "transport/kvoncev1"},
	"client/clienttest":                 {"client"},
	"client/idempotent":                 {"client", "internal/accept", "internal/idempotencykey", "internal/kvjson"},
	"internal/raftguard":                {"internal/durable"},
	"internal/durable":                  {},
	"internal/typed":                    {},
	"internal/cli":                      {"internal/typed"},
	"internal/freeport":                 {},
	"internal/lockedbuffer":             {},
	"internal/identitymodel":            {},
	"internal/slow":                     {},
	"internal/testcache":                {},
	"internal/localadmin":               {},
	"internal/tracecontext":             {},
	"internal/certs":                    {"internal/durable"},
	"internal/secure":                   {},
	"internal/protection":               {"fsm", "internal/access", "internal/canon", "internal/durable"},
	"internal/replica":                  {"fsm", "registry", "internal/faultpoint", "internal/raftguard", "internal/tracecontext", "transport/kvoncev1"},
	"internal/service":                  {"fsm", "registry", "inbox", "internal/access", "internal/audit", "internal/backup", "internal/canon", "internal/protection", "internal/raftguard", "internal/replica", "internal/tracecontext", "transport", "transport/kvoncev1"},
	"internal/node":                     {"internal/writable", "fsm", "internal/access", "internal/audit", "internal/backup", "internal/durable", "internal/faultpoint", "internal/localadmin", "internal/protection", "internal/raftguard", "internal/replica", "internal/secure", "internal/service", "transport", "transport/kvoncev1"},
	"internal/faultpoint":               {},
	"internal/memcluster":               {"fsm", "internal/audit", "internal/replica", "internal/service", "transport", "transport/kvoncev1"},
	"internal/accept":                   {},
	"internal/codes":                    {},
	"internal/codes/page":               {"internal/codes"},
	"internal/idempotencykey":           {},
	"internal/kvjson":                   {"transport/kvoncev1"},
	"internal/httpapi":                  {"internal/accept", "internal/access", "internal/codes", "internal/idempotencykey", "internal/kvjson", "internal/service", "transport", "transport/kvoncev1"},
	"internal/localcluster":             {"internal/certs", "internal/durable", "internal/secure", "client", "transport/kvoncev1"},
	"internal/lint":                     {},
	"internal/released":                 {},
	"internal/released/api":             {"internal/released"},
	"internal/released/record":          {"client", "fsm", "internal/freeport", "internal/released", "transport/kvoncev1"},
	"internal/localcluster/clustertest": {"internal/freeport", "internal/localcluster", "internal/testcache"},
	"jepsen":                            {},
	"jepsen/history":                    {},
	"jepsen/check":                      {"jepsen/history"},
	"jepsen/workload":                   {"client", "transport/kvoncev1", "jepsen/history"},
	"jepsen/payment":                    {"client", "jepsen/history", "jepsen/workload"},
	"jepsen/fault":                      {"client", "internal/localcluster", "jepsen/cluster", "jepsen/history", "jepsen/lossfs", "jepsen/proxy", "jepsen/workload"},
	"jepsen/scenario":                   {"internal/released", "client", "transport/kvoncev1", "jepsen/check", "jepsen/cluster", "jepsen/fault", "jepsen/history", "jepsen/lossfs", "jepsen/payment", "jepsen/proxy", "jepsen/workload"},
	"jepsen/report":                     {"jepsen/check", "jepsen/history"},
	"jepsen/cmd/jepsen":                 {"*"},
	"jepsen/planted":                    {},
	"jepsen/proxy":                      {},
	"jepsen/cluster":                    {"client", "transport/kvoncev1", "internal/localadmin", "internal/localcluster", "jepsen/proxy"},
	"jepsen/lossfs":                     {},
	"docs/picture":                      {"client", "internal/localcluster"},
	"cmd/kvnode":                        {"*"},
	"cmd/kvclient":                      {"*"},
}

// pure lists the packages whose results may depend on their arguments alone.
var pure = []string{"registry", "inbox", "fsm", "internal/access", "internal/canon", "internal/cow"}

// impure lists what a pure package must not import directly.
var impure = []string{"time", "math/rand", "math/rand/v2", "crypto/rand", "os", "net", "sync", "sync/atomic", "context", "log", "log/slog"}

// loaded is the tree, which all rules share.
var loaded = sync.OnceValues(func() ([]*packages.Package, error) {
	mode := packages.NeedName | packages.NeedImports | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo | packages.NeedFiles
	return packages.Load(&packages.Config{Mode: mode, Dir: "../.."}, "./...")
})

func load(t *testing.T) []*packages.Package {
	t.Helper()
	testcache.DependsOn(t, "../..")
	pkgs, err := loaded()
	require.NoError(t, err)
	require.Greater(t, len(pkgs), 8, "the tree has more packages than that")
	for _, p := range pkgs {
		require.Empty(t, p.Errors, p.PkgPath)
	}
	return pkgs
}

func TestImportArrows(t *testing.T) {
	gone := maps.Clone(arrows)
	for _, p := range load(t) {
		name := strings.TrimPrefix(p.PkgPath, module)
		delete(gone, name)
		allowed, known := arrows[name]
		if !known {
			t.Errorf("package %s has no arrows: add it to the table", name)
			continue
		}
		for path := range p.Imports {
			target, ours := strings.CutPrefix(path, module)
			if ours && !slices.Contains(allowed, target) && !slices.Contains(allowed, "*") {
				t.Errorf("%s imports %s; it may import %v", name, target, allowed)
			}
		}
	}
	require.Empty(t, gone, "arrows of packages that don't exist")
}

func TestPureCore(t *testing.T) {
	seen := 0
	for _, p := range load(t) {
		if !slices.Contains(pure, strings.TrimPrefix(p.PkgPath, module)) {
			continue
		}
		seen++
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
	require.Equal(t, len(pure), seen)
}

// impurity says what makes a syntax node impure, if anything.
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
