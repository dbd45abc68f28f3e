package node

import (
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

var (
	codeSpan = regexp.MustCompile("`([A-Za-z.]+)`")
	ourFrame = regexp.MustCompile(`(?m)^github\.com/kvonce/kvonce/(?:internal/server/node|internal/server/cluster|internal/server/datadir|internal/replica|internal/server/service|internal/server/health|internal/replica/fairqueue|internal/replica/raftguard|transport)\.(\S+)\(`)
	// libraryGoroutine matches goroutines that were started by a library, even though they call
	// into kvonce packages.
	libraryGoroutine = regexp.MustCompile(`created by (github\.com/hashicorp/raft|google\.golang\.org/grpc)`)
	anonymous        = regexp.MustCompile(`\.(func\d+|gowrap\d+|\d+)`)
)

// documented returns the function names in the first column of the goroutine table in DESIGN.md.
func documented(t *testing.T) map[string]bool {
	section := doctest.Paragraph(t, "internal/server/node/DESIGN.md", "goroutines")
	names := map[string]bool{}
	for row := range strings.Lines(section) {
		if !strings.HasPrefix(row, "| ") {
			continue
		}
		for _, m := range codeSpan.FindAllStringSubmatch(strings.Split(row, "|")[1], -1) {
			names[m[1]] = true
		}
	}
	require.Greater(t, len(names), 10)
	return names
}

// runningGoroutines returns one list for each goroutine that kvonce started. Each list holds the
// kvonce functions on that goroutine's stack, with the outermost function last.
func runningGoroutines() (all [][]string) {
	b := make([]byte, 4<<20)
	b = b[:runtime.Stack(b, true)]
	for stack := range strings.SplitSeq(string(b), "\n\n") {
		var names []string
		for _, m := range ourFrame.FindAllStringSubmatch(stack, -1) {
			name := anonymous.ReplaceAllString(strings.NewReplacer("(*", "", ")", "").Replace(m[1]), "")
			names = append(names, name)
		}
		if len(names) > 0 && !strings.Contains(stack, "_test.go") && !libraryGoroutine.MatchString(stack) {
			all = append(all, names)
		}
	}
	return all
}

// TestDesignListsEveryGoroutine compares the documented goroutines with those of a three-node
// cluster that is serving a client.
func TestDesignListsEveryGoroutine(t *testing.T) {
	slow.Test(t)
	c := newNetCluster(t, 3)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	cl, err := client.Open(t.Context(), client.WithEndpoints(c.nodes[0].config.ListenClient, c.nodes[1].config.ListenClient, c.nodes[2].config.ListenClient))
	require.NoError(t, err)
	defer func() { require.NoError(t, cl.Close(t.Context())) }()
	_, err = cl.Increment(t.Context(), "k", 1)
	require.NoError(t, err)
	names, seen := documented(t), map[string]bool{}
	sample := func() {
		for _, stack := range runningGoroutines() {
			known := false
			for _, name := range stack {
				known = known || names[name]
				seen[name] = true
			}
			require.True(t, known, "DESIGN.md doesn't list the goroutine of %v", stack)
		}
	}
	for _, name := range []string{"proposer.Run", "reader.Run", "leadership.lead", "StreamLayer.Run", "session.receive", "session.send"} {
		for end := time.Now().Add(testTimeout); !seen[name] && time.Now().Before(end); sample() {
			runtime.Gosched()
		}
		require.True(t, seen[name], "%s isn't found: %v", name, seen)
	}
}
