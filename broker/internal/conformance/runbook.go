package conformance

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

const runbookPage = "docs/operations/runbook.md"

// The consumer and the message key in the runbooks' commands.
const (
	documentedConsumer = "debits"
	documentedKey      = "order-17"
)

// runbook runs the runbooks' commands that have the marker, and returns their output.
func (c *cluster) runbook(ctx context.Context, marker, consumer, key string) (string, error) {
	script := strings.Join(doctest.Commands(c.t, runbookPage, marker), "\n")
	script = strings.NewReplacer(documentedConsumer, consumer, documentedKey, key).Replace(script)
	cmd := exec.CommandContext(ctx, "sh", "-e", "-c", script)
	cmd.Env = append(os.Environ(),
		"PATH="+filepath.Dir(c.kvclient)+string(filepath.ListSeparator)+os.Getenv("PATH"),
		"KVCLIENT_ENDPOINTS="+strings.Join(c.nodes.Endpoints(), ","), "KVCLIENT_TOKEN="+c.adminToken,
		"KVCLIENT_TIMEOUT="+size.waitTimeout.String())
	output, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", script, err, output)
	}
	return string(output), nil
}

func (s *scenario) runbook(marker, key string) string {
	s.t.Helper()
	output, err := s.cluster.runbook(s.ctx, marker, s.name, key)
	require.NoError(s.t, err)
	return output
}

// containsLine reports whether a line of a table starts with the key.
func containsLine(table, key string) bool {
	return slices.ContainsFunc(strings.Split(table, "\n"), func(line string) bool { return strings.HasPrefix(line, key+" ") })
}

func (s *scenario) record(m Message) client.MessageRecord {
	record, err := s.admin.Inbox().Message(s.ctx, s.name, m.key())
	require.NoError(s.t, err)
	return record
}
