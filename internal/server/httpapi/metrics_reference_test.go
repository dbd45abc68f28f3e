package httpapi

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/memcluster"
)

const metricsPage = "docs/reference/metrics.md"

// The template lists the Raft library's metrics manually, because they have no help text.
// TestMetrics in cmd/kvnode checks the page against a real process.
func TestReferenceMetrics(t *testing.T) {
	var rows [][]string
	values := map[string][]string{}
	for _, f := range gatherOwnMetrics(t) {
		labels := map[string]bool{}
		for _, m := range f.Metric {
			for _, l := range m.Label {
				labels[l.GetName()] = true
				values[l.GetName()] = append(values[l.GetName()], l.GetValue())
			}
		}
		help := f.GetHelp()
		if len(labels) > 0 {
			help += " Labels: " + code(sortedKeys(labels)...) + "."
		}
		rows = append(rows, []string{code(f.GetName()), strings.ToLower(f.GetType().String()), help})
	}
	generatePage(t, "metrics.md", map[string]string{
		"Metrics": doctest.Table([]string{"Metric", "Type", "Description"}, rows),
		"Reasons": code(values["reason"]...), "Statuses": code(slices.Compact(slices.Sorted(slices.Values(values["status"])))...),
	})
}

// troubledNode adds the metrics that a healthy node omits.
type troubledNode struct{ Node }

func (n troubledNode) Stats() service.Stats {
	s := n.Node.Stats()
	s.Warnings, s.Forecasts = []health.Warning{{Name: "memory"}, {Name: "memory"}}, []health.Forecast{{Name: "disk"}}
	return s
}

func gatherOwnMetrics(t *testing.T) (families []*dto.MetricFamily) {
	memcluster.Run(t, 1, nil, func(t *testing.T, c *memcluster.Cluster) {
		node, registry := c.Leader().Service, prometheus.NewRegistry()
		registry.MustRegister(collector{troubledNode{node}}, consumerCollector{}, node.Times(), budgetCollector{node.Budgets(), newErrorCounter()})
		var err error
		families, err = registry.Gather()
		require.NoError(t, err)
	})
	return families
}

// The Raft library creates each metric only when the measured event first occurs, so the full list
// of metrics must be read from the library's source code.
func TestEveryRaftMetricIsDocumented(t *testing.T) {
	t.Parallel()
	// A node never emits these metrics: it applies entries in batches, and restores backups offline.
	documented := []string{"fsm_apply", "fsm_store_config", "restore", "restoreUserSnapshot"}
	for _, m := range regexp.MustCompile("(?m)^\\| `kvonce_raft_(\\w+)`").FindAllStringSubmatch(doctest.Read(t, metricsPage), -1) {
		documented = append(documented, m[1])
	}
	// The BoltDB store emits its other metrics only from RunMetrics, which a node does not call.
	source := packageSource(t, "github.com/hashicorp/raft", "*.go") +
		packageSource(t, "github.com/hashicorp/raft-boltdb/v2", "bolt_store.go")
	emitted := map[string]bool{}
	for _, m := range regexp.MustCompile(`\[]string\{"raft", "([\w", ]+)"}`).FindAllStringSubmatch(source, -1) {
		name := strings.ReplaceAll(m[1], `", "`, "_")
		if name == "leader" { // this name is only a prefix; emitLogStoreMetrics appends the rest
			name += "_oldestLogAge"
		}
		emitted[name] = true
	}
	slices.Sort(documented)
	require.Equal(t, sortedKeys(emitted), documented, "update testdata/metrics.md.tmpl")
}

func packageSource(t *testing.T, importPath, pattern string) string {
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-find", "-f", "{{.Dir}}", importPath).Output()
	require.NoError(t, err)
	files, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), pattern))
	require.NoError(t, err)
	var source strings.Builder
	for _, file := range files {
		if !strings.HasSuffix(file, "_test.go") {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			source.Write(text)
		}
	}
	return source.String()
}

func TestEveryAlertIsDocumented(t *testing.T) {
	alert := regexp.MustCompile(`Kvonce[A-Z]\w+`)
	page := "docs/operations/monitoring.md"
	tables := doctest.Paragraph(t, page, "critical-alerts") + doctest.Paragraph(t, page, "warning-alerts")
	require.ElementsMatch(t, alert.FindAllString(doctest.Read(t, "deploy/alerts.yaml"), -1), alert.FindAllString(tables, -1))
}
