package main

import (
	"errors"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// moduleOf writes and loads a module with the given packages, and an internal one.
func moduleOf(t *testing.T, sources map[string]string) *module {
	dir := t.TempDir()
	files := map[string]string{"go.mod": "module example.com/m\n\ngo 1.26\n", "internal/q/q.go": "package q\n"}
	for name, source := range sources {
		files[name+"/source.go"] = "package " + name + "\n\n" + source
	}
	for name, content := range files {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	}
	m, err := load(t.Context(), dir)
	require.NoError(t, err)
	require.Len(t, m.packages, len(sources))
	return m
}

// packageP returns a module whose only public package has the given source code.
func packageP(t *testing.T, source string) *module {
	return moduleOf(t, map[string]string{"p": source})
}

func TestBreakingChangesAreDetected(t *testing.T) {
	const source = "type Settings [2]uint64\n\nfunc Default() (s Settings) { return s }\n\ntype KVClient interface{ Call() }\n\nfunc F(any) {}\n\nfunc G() {}\n"
	was := packageP(t, source)
	for today, want := range map[string][]string{
		source + "\nfunc H() {}\n": nil,
		"type Settings [3]uint64\n\nfunc Default() (s Settings) { return s }\n\ntype KVClient interface{ Call(); Watch() }\n\nfunc F(any) {}\n\nfunc G() {}\n": nil,
		"type Settings [1]uint64\n\nfunc Default() (s Settings) { return s }\n\ntype KVClient interface{ Watch() }\n\nfunc F(string) {}\n": {
			"example.com/m/p.F: changed from func(any) to func(string)", "example.com/m/p.G: removed",
			"example.com/m/p.KVClient.Call: removed", "example.com/m/p.Settings: changed from [2]uint64 to [1]uint64"},
	} {
		require.Equal(t, want, breakingChanges(was, packageP(t, today)))
	}
	require.Equal(t, []string{"example.com/m/p: removed"}, breakingChanges(was, &module{}))
}

// The adapters are compared only while they are part of the main module and count as public.
func TestBrokerAdaptersAreCompared(t *testing.T) {
	slow.Test(t)
	old, err := loadReleased(t.Context(), released.V030)
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	withoutAdapters := &module{packages: maps.Clone(old.packages)}
	maps.DeleteFunc(withoutAdapters.packages, func(path string, _ *types.Package) bool {
		return strings.Contains(path, "/broker/")
	})
	var want []string
	for _, adapter := range []string{"kvkafka", "kvnats", "kvrabbitmq", "kvsqs"} {
		want = append(want, "github.com/kvonce/kvonce/broker/"+adapter+": removed")
	}
	require.ElementsMatch(t, want, breakingChanges(old, withoutAdapters))
}

// kvgin is a module of its own. If load missed it, both sides would lack it, and the check would pass.
func TestGinAndPgxAdaptersAreCompared(t *testing.T) {
	slow.Test(t)
	old, err := loadReleased(t.Context(), released.V090)
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	for _, name := range []string{"client/kvgin.Middleware", "client/kvpgx.Join"} {
		dir, _, _ := strings.Cut(name, ".")
		path := "github.com/kvonce/kvonce/" + dir
		emptied := &module{packages: maps.Clone(old.packages)}
		emptied.packages[path] = types.NewPackage(path, filepath.Base(dir))
		require.Contains(t, breakingChanges(old, emptied), "github.com/kvonce/kvonce/"+name+": removed")
	}
}

func TestOnlyFeatureLevelMayIncrease(t *testing.T) {
	was := packageP(t, "const FeatureLevel, MaxFeatureLevel = 2, 2")
	for values, want := range map[string][]string{
		"10, 2": nil,
		"1, 2":  {"example.com/m/p.FeatureLevel: value changed from 2 to 1"},
		"2, 3":  {"example.com/m/p.MaxFeatureLevel: value changed from 2 to 3"},
	} {
		require.Equal(t, want, breakingChanges(was, packageP(t, "const FeatureLevel, MaxFeatureLevel = "+values)))
	}
}

func TestMovedTypesAreComparedWithTheirReleasedDeclarations(t *testing.T) {
	slow.Test(t)
	const (
		declarations = "type Code string\ntype Error struct{ Code Code; Limit int }\nfunc (*Error) Retry() {}\n"
		users        = "const Full Code = \"FULL\"\nfunc Check(*Error) Code { return Full }\n"
		aliases      = "import \"example.com/m/moved\"\ntype Code = moved.Code\ntype Error = moved.Error\n"
	)
	was := moduleOf(t, map[string]string{"p": declarations + users,
		"r": "import \"example.com/m/p\"\nfunc Report(p.Error) {}\n"})
	for name, test := range map[string]struct{ in, from, to, want string }{
		"only moved":     {},
		"added field":    {"moved", "Limit int", "Limit, Extra int", ""},
		"changed field":  {"moved", "Limit int", "Limit uint", "p.Error.Limit: changed from int to uint"},
		"removed method": {"moved", "Retry", "Repeat", "p.(*Error).Retry: removed"},
		"changed value":  {"p", "FULL", "EMPTY", "p.Full: value changed"},
		"changed user":   {"r", "moved.Error", "moved.Code", "r.Report: changed"},
		"no alias":       {"p", "type Error = moved.Error", "type Error moved.Error", "p.Error: not an alias"},
	} {
		t.Run(name, func(t *testing.T) {
			sources := map[string]string{"moved": declarations, "p": aliases + users,
				"r": "import \"example.com/m/moved\"\nfunc Report(moved.Error) {}\n"}
			if test.in != "" {
				sources[test.in] = strings.Replace(sources[test.in], test.from, test.to, 1)
			}
			breaks, err := compare(was, moduleOf(t, sources))
			require.NoError(t, err)
			if test.want == "" {
				require.Empty(t, breaks)
			} else {
				require.Contains(t, strings.Join(breaks, "\n"), "example.com/m/"+test.want)
			}
		})
	}
}

func TestOnlyTheDirectoryOfAnInternalPackageMayChange(t *testing.T) {
	for to, allowed := range map[string]bool{
		"func(m/internal/state/cow.Record, m/p.T)":       true,
		"func(m/internal/state/cow.Table, m/p.T)":        false,
		"func(m/internal/state/canon.Record, m/p.T)":     false,
		"func(m/internal/state/cow.Record, m/state/p.T)": false,
		"func(m/internal/state/cow.Record)":              false,
	} {
		require.Equal(t, allowed, movesInternalPackage("F: changed from func(m/internal/cow.Record, m/p.T) to "+to), to)
	}
	require.False(t, movesInternalPackage("F: removed"))
}
