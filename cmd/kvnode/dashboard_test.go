package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

// panelQueries returns the dashboard's queries by panel title, as Grafana sends them by default.
func panelQueries(t *testing.T) map[string][]string {
	text, err := os.ReadFile(deploy + "grafana.json")
	require.NoError(t, err)
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	require.NoError(t, json.Unmarshal(text, &board))
	variables := strings.NewReplacer("$__rate_interval", "1m", "$cluster", "kvonce")
	queries := map[string][]string{}
	for _, panel := range board.Panels {
		for _, target := range panel.Targets {
			queries[panel.Title] = append(queries[panel.Title], variables.Replace(target.Expr))
		}
	}
	return queries
}

// The queries of all dashboard panels are valid PromQL.
func TestDashboardQueriesAreValid(t *testing.T) {
	rules := "groups:\n- name: panels\n  rules:\n"
	for _, queries := range panelQueries(t) {
		for _, query := range queries {
			rules += fmt.Sprintf("  - { record: panel, expr: %q }\n", query)
		}
	}
	path := filepath.Join(t.TempDir(), "rules.yaml")
	require.NoError(t, os.WriteFile(path, []byte(rules), 0o600))
	promtool(t, "check", "rules", "--lint=none", path)
}

// The verbs are the scrape interval, a series, its values, a query and the expected result.
const panelTest = `
tests:
- interval: %s
  input_series:
  - {series: 'kvonce_digest_alarm{job="kvonce"}', values: 0+0x30}
  - {series: 'kvonce_clock_alarm{job="kvonce"}', values: 0+0x30}
  - {series: %q, values: %s}
  promql_expr_test:
  - {expr: %q, eval_time: 5m7s, exp_samples: [{labels: '{}', value: %d}]}
`

func TestDashboardHasDataWithTheDocumentedScrapeJob(t *testing.T) {
	var config struct {
		Jobs []struct {
			Interval string `yaml:"scrape_interval"`
		} `yaml:"scrape_configs"`
	}
	job := doctest.Blocks(t, "docs/operations/monitoring.md", "scrape-job")[0].Text
	require.NoError(t, yaml.Unmarshal([]byte(job), &config))
	interval := cmp.Or(config.Jobs[0].Interval, "1m") // Prometheus's default
	for name, c := range map[string]struct {
		panel, series, values string
		want                  int
	}{
		"a rate":    {"Requests per second", `kvonce_request_seconds_count{job="kvonce",code="OK"}`, "0+15x30", 1},
		"a leader":  {"Alarms", `kvonce_leader{job="kvonce"}`, "1+0x30", 0},
		"no leader": {"Alarms", `kvonce_leader{job="kvonce"}`, "0+0x30", 1},
		"a warning": {"Warnings", `kvonce_warning{job="kvonce",name="disk_full"}`, "1+0x30", 1},
	} {
		t.Run(name, func(t *testing.T) {
			queries := panelQueries(t)[c.panel]
			require.NotEmpty(t, queries)
			path := filepath.Join(t.TempDir(), "test.yaml")
			text := fmt.Appendf(nil, panelTest, interval, c.series, c.values, "round(sum("+queries[0]+"))", c.want)
			require.NoError(t, os.WriteFile(path, text, 0o600))
			promtool(t, "test", "rules", path)
		})
	}
}
