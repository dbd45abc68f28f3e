package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// TestDocumentedContinuousBackup in cmd/kvnode imports keys into a cluster.
func TestImportRejectsABadListingBeforeItConnects(t *testing.T) {
	env := []string{"KVCLIENT_ENDPOINTS=" + freeport.Address(freeport.Block(t))}
	for input, want := range map[string]string{
		``:                                    "expected the output of 'kvclient list --values -o json'",
		"a\t1\n":                              "expected the output of 'kvclient list --values -o json'",
		`{"keys":[{"key":"a","va`:             "JSON",
		`{"keys":[]`:                          "unexpected end",
		`{"keys":[]}{"keys":[]}`:              "after the listing",
		`{"keys":[],"keys":[]}`:               "more than once",
		`{"keys":null}`:                       "keys must be an array",
		`{"keys":[1]}`:                        "keys[0] must be an object",
		`{"keys":[{"key":"a","value":"1"},]}`: "invalid JSON",
		`[]`:                                  "input must be an object",
		`{"key":"a","value":"1"}`:             "must have keys",
		`{"keys":[{"key":"a","value":"","ttl_ms":null},{"key":"b"}]}`:      "keys[1] has no value; list the keys with --values",
		"\ufeff" + `{"keys":[{"value":"1"}]}`:                              "keys[0] must have exactly one of key, key_base64",
		`{"keys":[{"key":"","value":"1"}]}`:                                "keys[0] has an empty key",
		`{"keys":[{"key":"a","value_base64":"?"}]}`:                        "base64",
		`{"keys":[{"key":"a","value":"1","ttl_ms":18446744073709551615}]}`: "too large",
		`{"keys":[{"key":"Jos` + "\xe9" + `","value":"1"}]}`:               "UTF-8",
		`{"keys":[{"key":"a","value":"1","ttl":60}]}`:                      `unknown field "ttl"`,
		`{"keys":[{"key":"a","value":"1"},{"key":"a","value":"2"}]}`:       "keys[1] repeats a key with another value",
	} {
		r := kvclientWithEnv(env, input, "import")
		require.Equal(t, 2, r.code, input)
		require.Contains(t, r.stderr, want)
	}
}

// listingOf returns a listing of n keys, whose values are their numbers padded to size bytes.
func listingOf(prefix string, n, size int) string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf(`{"key":"%s%d","value":"%0*d"}`, prefix, i, size, i)
	}
	return `{"count":1,"keys":[` + strings.Join(keys, ",") + `],"more":false}` + "\n"
}

func TestImportReadsPipesAndFiles(t *testing.T) {
	in := startIncident(t)
	const keys, size = 15, listBuffer / 10
	name := filepath.Join(t.TempDir(), "listing")
	require.NoError(t, os.WriteFile(name, []byte("skip"+listingOf("file", keys, size)), 0o600))
	file, err := os.Open(name)
	require.NoError(t, err)
	defer file.Close()
	_, err = file.Seek(int64(len("skip")), io.SeekStart)
	require.NoError(t, err)
	wide := "\xfe\xff\x00" + strings.Join(strings.Split(listingOf("wide", keys, size), ""), "\x00")

	piped := listingOf("pipe", keys, size)
	require.Equal(t, exitUsage, kvclientWithEnv(in.env, piped[:len(piped)-2], "import").code)
	for prefix, stdin := range map[string]io.Reader{"file": file, "pipe": strings.NewReader(piped), "wide": strings.NewReader(wide)} {
		var out bytes.Buffer
		a := &app{args: []string{"import"}, env: in.env, stdin: stdin, stdout: &cli.Output{Writer: &out}, stderr: t.Output()}
		require.Equal(t, exitOK, a.run(t.Context()))
		require.Equal(t, "15 created, 0 already existed\n", out.String())
		for i := range keys {
			value := kvclientWithEnv(in.env, "", "get", fmt.Sprint(prefix, i)).stdout
			require.True(t, strings.TrimSpace(value) == fmt.Sprintf("%0*d", size, i), "%s%d", prefix, i)
		}
	}
	require.Equal(t, "0 created, 15 already existed\n", kvclientWithEnv(in.env, piped, "import").stdout)
}

// heapProbe records the highest live heap at which it is read or written. It has no content.
type heapProbe struct{ peak uint64 }

func (p *heapProbe) measure() uint64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	p.peak = max(p.peak, stats.HeapAlloc)
	return p.peak
}

func (p *heapProbe) Read([]byte) (int, error)    { p.measure(); return 0, io.EOF }
func (p *heapProbe) Write(b []byte) (int, error) { p.measure(); return len(b), nil }

func TestImportHoldsNoValuesInMemory(t *testing.T) {
	slow.Test(t)
	listing, probe := listingOf("k", 4000, 10_000), &heapProbe{}
	before := probe.measure()
	a := &app{args: []string{"import", "--timeout=100ms", "--endpoints", freeport.Address(freeport.Block(t))},
		stdin: io.MultiReader(strings.NewReader(listing), probe), stdout: &cli.Output{Writer: probe}, stderr: probe}
	require.NotContains(t, []int{exitOK, exitUsage}, a.run(t.Context()), "the listing is valid, but there is no cluster")
	require.Less(t, probe.peak-before, uint64(len(listing)/2))
	runtime.KeepAlive(listing)
}

func TestImportRejectsAnOversizedValueBeforeThePipeEnds(t *testing.T) {
	slow.Test(t)
	var errs bytes.Buffer
	listing := strings.NewReader(`{"keys":[{"key":"k","value":"` + strings.Repeat("x", 40<<20))
	a := &app{args: []string{"import", "--endpoints", freeport.Address(freeport.Block(t))},
		stdin: listing, stdout: &cli.Output{Writer: io.Discard}, stderr: &errs}
	require.Equal(t, exitUsage, a.run(t.Context()))
	require.Contains(t, errs.String(), "exceeds the limit of 33554432 bytes")
	require.Positive(t, listing.Len())
}
