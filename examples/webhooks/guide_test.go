package webhooks

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/examples/internal/logtest"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const (
	guide          = "docs/messages/webhooks.md"
	maxKvonceLines = 10
)

var (
	// uncounted matches imports, comments, blank lines and lines with only closing brackets.
	uncounted  = regexp.MustCompile(`^(import |from |"github\.com/|//|#|[)}\];,]*$)`)
	usesKvonce = regexp.MustCompile(`\b(kvonce|client|idempotent|once|c)\.\w|Kvonce|Client\b|\.action\b`)
)

// countedLines returns the lines that count as code, without their indentation.
func countedLines(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); !uncounted.MatchString(line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// The guide's excerpt contains all of a receiver's kvonce code. The excerpt's lines appear in the
// source file in the same order, and no other line of that file uses kvonce.
func TestGuideShowsAllKvonceCodeInTenLines(t *testing.T) {
	for _, r := range receivers {
		t.Run(r.name, func(t *testing.T) {
			excerpt := countedLines(doctest.Blocks(t, guide, "excerpt-"+r.name)[0].Text)
			require.LessOrEqual(t, len(excerpt), maxKvonceLines)
			source, err := os.ReadFile(r.source)
			require.NoError(t, err)
			for _, line := range countedLines(string(source)) {
				if len(excerpt) > 0 && line == excerpt[0] {
					excerpt = excerpt[1:]
					continue
				}
				require.NotRegexp(t, usesKvonce, line, "%s lacks or has an outdated copy of this line", guide)
			}
			require.Empty(t, excerpt, "%s has lines that are not in %s", guide, r.source)
		})
	}
}

func TestGuideCommands(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1})
	script := doctest.Blocks(t, guide, "send-webhook")[0].Text
	for _, r := range installedReceivers(t) {
		t.Run(r.name, func(t *testing.T) {
			s, id := r.start(t, cluster, "", 1, logtest.Writer(t)), r.name+"-1"
			script := strings.NewReplacer("127.0.0.1:8080", s.addresses[0], "delivery-1", id).Replace(script)
			out, err := exec.Command("bash", "-e", "-o", "pipefail", "-c", script).CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.Equal(t, "200\n200\n", string(out))
			require.Equal(t, map[string]int{id: 1}, s.handled(t, ""))
		})
	}
}
