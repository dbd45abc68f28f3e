package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// An empty cluster imports a release's exports, and then exports the same items.
func TestExportsOfEarlierReleasesCanBeImported(t *testing.T) {
	forEachVersion(t, released.Supporting(6), func(t *testing.T, data string, _ *recordedState) {
		n, ctx, again := startCurrent(t, clustertest.TempDir(t)), within(t), t.TempDir()
		for _, consumer := range exportedConsumers {
			_, err := n.must(ctx, step{Request: "kvclient inbox consumer " + consumer + " --retention 1000h"})
			require.NoError(t, err)
			_, err = n.must(ctx, step{Request: "kvclient inbox import " + consumer + " " + exportFile(data, consumer)})
			require.NoError(t, err)
		}
		require.NoError(t, n.export(ctx, again))
		recorded := exportedItems(t, data)
		require.ElementsMatch(t, recorded, exportedItems(t, again))
		for _, kind := range []string{"message", "entity", "dead_letter", "stop"} {
			require.Contains(t, strings.Join(recorded, "\n"), `"type":"`+kind+`"`)
		}
	})
}

// exportedItems returns the lines of all exports in dir, without their headers and trailers.
func exportedItems(t *testing.T, dir string) (items []string) {
	for _, consumer := range exportedConsumers {
		text, err := os.ReadFile(exportFile(dir, consumer))
		require.NoError(t, err)
		lines := strings.Split(strings.TrimSpace(string(text)), "\n")
		items = append(items, lines[1:len(lines)-1]...)
	}
	return items
}
