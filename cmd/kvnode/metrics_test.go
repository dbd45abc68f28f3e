package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// metrics returns the first node's /metrics response.
func (l local) metrics(t require.TestingT, query ...string) string {
	r, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/metrics%s", l.base+201, strings.Join(query, "")))
	require.NoError(t, err)
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	return string(text)
}

// notAMetric matches names that look like metrics: the tables of the SQL inbox and outbox, their
// prefixes, partitions and indexes, a Python method, a test file and the field of Spring's
// follow-up mark.
var notAMetric = regexp.MustCompile(
	`^kvonce_inbox(_|_messages(_p|_expiry)?|_unpartitioned|_entities|_failures|_schema)?$|^kvonce_outbox` +
		`|^process_(batch|test)$|^kvonce_follow_up$`)

// occasionalMetric matches the metrics that appear only after an event, or while a condition holds.
var occasionalMetric = regexp.MustCompile(`^kvonce_(raft_.*|warning|full_in_seconds)$`)

// requireMentionedMetricsExist checks that a node exports every metric mentioned in the alerts, the
// dashboard and the docs.
func requireMentionedMetricsExist(t *testing.T, exported string) {
	pages, err := filepath.Glob("../../docs/*/*.md")
	require.NoError(t, err)
	named := 0
	for _, page := range append(pages, deploy+"alerts.yaml", deploy+"grafana.json") {
		if filepath.Base(page) == "metrics.md" {
			continue // This page is generated, and includes metrics that only some platforms export.
		}
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, name := range regexp.MustCompile(`\b(kvonce|process)_[a-z_]+\b`).FindAllString(string(text), -1) {
			if !occasionalMetric.MatchString(name) && !notAMetric.MatchString(name) {
				require.True(t, regexp.MustCompile("(?m)^(# TYPE )?"+name+"[ {]").MatchString(exported), "%s names %s", page, name)
				named++
			}
		}
	}
	require.Greater(t, named, 50)
}

// requireDocumented checks that the metrics reference page lists every exported metric with its
// type, except for the standard metrics of the Prometheus client.
func requireDocumented(t *testing.T, exported string) {
	reference := doctest.Read(t, "docs/reference/metrics.md")
	families := regexp.MustCompile(`(?m)^# TYPE (\w+) (\w+)$`).FindAllStringSubmatch(exported, -1)
	require.NotEmpty(t, families)
	for _, f := range families {
		if strings.HasPrefix(f[1], "go_") || strings.HasPrefix(f[1], "process_") {
			continue
		}
		row := fmt.Sprintf("| `%s` | %s |", f[1], f[2])
		require.True(t, strings.Contains(reference, row), "the metrics reference lacks %s", row)
	}
}

func TestMetrics(t *testing.T) {
	slow.Test(t)
	l := newLocal(t, 1)
	p := l.start(t)
	p.awaitOutput("cluster is ready")
	brief := put("brief", "v")
	brief.GetUnregistered().GetPut().TtlMs = 1
	l.call(t, brief)
	require.Equal(t, kvoncev1.Code_OK, l.call(t, get("other")).Code)
	out, err := exec.Command(clustertest.Build(t), "admin", "snapshot", "--data-dir", filepath.Join(l.dir, "n1")).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		text := l.metrics(t)
		for _, line := range []string{
			`request_seconds_count{code="OK",method="write"} 1`, `request_seconds_count{code="OK",method="read"} 1`, `expired_total{reason="key_ttl"} 1`,
			`disk_sync_seconds_count [1-9]`, `commit_seconds_count [1-9]`, `apply_seconds_count [1-9]`,
			`leader_changes_total [1-9]`, `snapshot_bytes [1-9]`, `snapshot_timestamp_seconds [1-9]`,
		} {
			require.Regexp(t, "(?m)^kvonce_"+strings.NewReplacer("{", `\{`, "}", `\}`).Replace(line), text)
		}
	}, clustertest.ReadyTimeout, 100*time.Millisecond)
	requireMentionedMetricsExist(t, l.metrics(t))
	requireDocumented(t, l.metrics(t))
	tidy := l.metrics(t, "?names=snake_case")
	require.Contains(t, tidy, "\nkvonce_raft_commit_time_count ")
	problems, err := promlint.New(strings.NewReader(tidy)).Lint()
	require.NoError(t, err)
	require.Empty(t, problems)
	p.signal(syscall.SIGTERM)
	p.requireExit(0)
}
