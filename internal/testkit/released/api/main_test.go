package main

import (
	"errors"
	"go/types"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/exp/apidiff"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// module writes and loads a module with one public package and one internal package. The public
// package contains the given source code.
func module(t *testing.T, source string) *apidiff.Module {
	dir := t.TempDir()
	for name, content := range map[string]string{"go.mod": "module example.com/m\n\ngo 1.26\n", "p/p.go": "package p\n\n" + source, "internal/q/q.go": "package q\n"} {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	}
	m, err := load(t.Context(), dir)
	require.NoError(t, err)
	require.Len(t, m.Packages, 1)
	return m
}

func TestBreakingChangesAreDetected(t *testing.T) {
	const source = "type Settings [2]uint64\n\nfunc Default() (s Settings) { return s }\n\ntype KVClient interface{ Call() }\n\nfunc F(any) {}\n\nfunc G() {}\n"
	was := module(t, source)
	for today, want := range map[string][]string{
		source + "\nfunc H() {}\n": nil,
		"type Settings [3]uint64\n\nfunc Default() (s Settings) { return s }\n\ntype KVClient interface{ Call(); Watch() }\n\nfunc F(any) {}\n\nfunc G() {}\n": nil,
		"type Settings [1]uint64\n\nfunc Default() (s Settings) { return s }\n\ntype KVClient interface{ Watch() }\n\nfunc F(string) {}\n": {
			"example.com/m/p.F: changed from func(any) to func(string)", "example.com/m/p.G: removed",
			"example.com/m/p.KVClient.Call: removed", "example.com/m/p.Settings: changed from [2]uint64 to [1]uint64"},
	} {
		require.Equal(t, want, breakingChanges(was, module(t, today)))
	}
	require.Equal(t, []string{"example.com/m/p: removed"}, breakingChanges(was, &apidiff.Module{Path: was.Path}))
}

// The adapters are compared only while they are part of the main module and count as public.
func TestBrokerAdaptersAreCompared(t *testing.T) {
	slow.Test(t)
	old, err := loadReleased(t.Context(), released.V030)
	if errors.Is(err, released.ErrNoHistory) {
		t.Skip(err)
	}
	require.NoError(t, err)
	withoutAdapters := &apidiff.Module{Path: old.Path, Packages: slices.DeleteFunc(slices.Clone(old.Packages),
		func(p *types.Package) bool { return strings.Contains(p.Path(), "/broker/") })}
	var want []string
	for _, adapter := range []string{"kvkafka", "kvnats", "kvrabbitmq", "kvsqs"} {
		want = append(want, old.Path+"/broker/"+adapter+": removed")
	}
	require.ElementsMatch(t, want, breakingChanges(old, withoutAdapters))
}

func TestOnlyFeatureLevelMayIncrease(t *testing.T) {
	was := module(t, "const FeatureLevel, MaxFeatureLevel = 2, 2")
	for values, want := range map[string][]string{
		"10, 2": nil,
		"1, 2":  {"example.com/m/p.FeatureLevel: value changed from 2 to 1"},
		"2, 3":  {"example.com/m/p.MaxFeatureLevel: value changed from 2 to 3"},
	} {
		require.Equal(t, want, breakingChanges(was, module(t, "const FeatureLevel, MaxFeatureLevel = "+values)))
	}
}
