package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
)

// longListing is a number of items that fills the buffer twice.
const longListing = 2500

func listingApp(t *testing.T, output string) (*app, *bytes.Buffer) {
	var out bytes.Buffer
	a := &app{output: output, stdout: &cli.Output{Writer: &out}, stderr: io.Discard, watchdog: watchdog.New(t.Context(), time.Hour)}
	t.Cleanup(a.watchdog.End)
	return a, &out
}

func listedRow(i *int) []string {
	return []string{"é<" + strconv.Itoa(*i*4+4), "", quoted("\t\xff"), strings.Repeat("v", *i%2*2000)}
}

func listedFields(i *int) fields { return fields{"row": listedRow(i)} }

// printNumbered lists n items, and then fails with err unless that is nil.
func printNumbered(a *app, n int, err error) error {
	return printRecords(a, "items", "A B C D", func(yield func(int, error) bool) {
		for i := range n {
			if !yield(i, nil) {
				return
			}
		}
		if err != nil {
			yield(0, err)
		}
	}, listedRow, listedFields)
}

func TestStreamedListingsEqualBufferedOnes(t *testing.T) {
	for _, output := range []string{"json", "table"} {
		for _, n := range []int{0, 1, 3, longListing} {
			objects, rows := []fields{}, [][]string{}
			for i := range n {
				objects, rows = append(objects, listedFields(&i)), append(rows, listedRow(&i))
			}
			buffered, want := listingApp(t, output)
			require.NoError(t, buffered.printList("items", objects, "A B C D", rows))
			a, got := listingApp(t, output)
			require.NoError(t, printNumbered(a, n, nil))
			require.True(t, want.String() == got.String(), "%d items as %s", n, output)
		}
	}
}

func TestFailedListingNeverLooksComplete(t *testing.T) {
	lost := errors.New("no leader")
	for output, n := range map[string]int{"json": 100, "table": longListing} {
		a, out := listingApp(t, output)
		require.ErrorIs(t, printNumbered(a, n, lost), lost)
		require.Zero(t, out.Len())
	}
	a, out := listingApp(t, "json")
	require.ErrorIs(t, printNumbered(a, longListing, lost), lost)
	require.Greater(t, out.Len(), 2*listBuffer, "a long listing is printed as it arrives")
	require.False(t, json.Valid(out.Bytes()))
}

func TestListingReportsLostOutput(t *testing.T) {
	r, w := io.Pipe()
	require.NoError(t, r.Close())
	for _, output := range []string{"plain", "json", "table"} {
		a := &app{output: output, stdout: &cli.Output{Writer: w}}
		require.ErrorContains(t, printNumbered(a, longListing, nil), "its output was lost")
	}
}

func TestSpoolBoundsItsMemoryAndLeavesNoFile(t *testing.T) {
	dir, text := t.TempDir(), strings.Repeat("0123456789", listBuffer/15)
	for tmp, usable := range map[string]bool{dir: true, filepath.Join(dir, "missing"): false} {
		t.Setenv("TMPDIR", tmp)
		var s spool
		var hints strings.Builder
		for range 5 {
			s.WriteString(text)
			s.spill(&app{stderr: &hints})
		}
		require.Equal(t, usable, s.Len() < listBuffer)
		require.Equal(t, !usable, strings.Count(hints.String(), "set TMPDIR") == 1)
		files, _ := os.ReadDir(dir)
		require.Empty(t, files)
		all, err := io.ReadAll(s.reader())
		require.NoError(t, err)
		require.True(t, strings.Repeat(text, 5) == string(all))
		s.close()
	}
}

// slowPages yields pages that each take most of the timeout, and are staler than the one before.
func slowPages(a *app, kv client.KeyValue) iter.Seq2[client.Page, error] {
	return func(yield func(client.Page, error) bool) {
		for index := uint64(3); index > 0; index-- {
			time.Sleep(50 * time.Minute)
			if !yield(client.Page{Meta: client.Meta{Index: index, Node: "n"}, KeyValues: []client.KeyValue{kv}, Count: 1}, a.watchdog.Err()) {
				return
			}
		}
	}
}

func TestLongKeyListingOutlastsTheTimeoutAndReportsItsStalestPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := client.KeyValue{Key: "k", Value: bytes.Repeat([]byte("v"), listBuffer)}
		a, got := listingApp(t, "json")
		l := listing{app: a, values: true, limit: 2, flags: readFlags{consistency: "serializable"}}
		require.NoError(t, l.printPages(slowPages(a, kv)))
		buffered, want := listingApp(t, "json")
		keys := []fields{keyValue(kv, true), keyValue(kv, true)}
		require.NoError(t, buffered.json(fields{"keys": keys}.meta(client.Meta{Index: 2, Node: "n"})))
		require.True(t, want.String() == got.String())
	})
}

func TestCountIsPrintedUnlessItFails(t *testing.T) {
	for name, c := range map[string]struct {
		output, stdout string
		limit          uint64
		err            error
	}{
		"plain":   {stdout: "30\n"},
		"limit":   {limit: 15, stdout: "15\n"},
		"failure": {err: client.ErrUnavailable},
		"json":    {output: "json", stdout: `{"count":30,"index":7,"node":"n1","replayed":false,"revision":0,"term":0}` + "\n"},
	} {
		a, stdout := listingApp(t, c.output)
		l := listing{app: a, count: true, limit: c.limit}
		err := l.printPages(func(yield func(client.Page, error) bool) {
			yield(client.Page{Meta: client.Meta{Node: "n1", Index: 7}, Count: 30}, c.err)
		})
		require.ErrorIs(t, err, c.err, name)
		require.Equal(t, c.stdout, stdout.String(), name)
	}
}
