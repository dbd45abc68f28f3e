package httpapi

import (
	"net/http"
	"regexp"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

// serveMetrics serves the metrics with the Raft library's own names. With
// ?names=snake_case, those are renamed to follow the Prometheus conventions.
func serveMetrics(n Node, common prometheus.Gatherer) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		names := r.URL.Query()["names"]
		rename := len(names) == 1 && names[0] == "snake_case"
		if len(names) > 0 && !rename {
			http.Error(w, "invalid names parameter; use names=snake_case or omit it", http.StatusBadRequest)
			return
		}
		// One registry per request, because the consumer labels depend on the caller.
		consumers := prometheus.NewRegistry()
		consumers.MustRegister(consumerCollector(n.ConsumerStats(r.Context())))
		var metrics prometheus.Gatherer = prometheus.Gatherers{common, consumers}
		if rename {
			metrics = snakeCase(metrics)
		}
		promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
}

// snakeCase converts metric names such as kvonce_raft_commitTime to kvonce_raft_commit_time, and
// adds the suffix _total to counters that lack it.
func snakeCase(metrics prometheus.Gatherer) prometheus.Gatherer {
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := metrics.Gather()
		for _, f := range families {
			name := snake(f.GetName())
			if f.GetType() == dto.MetricType_COUNTER && !strings.HasSuffix(name, "_total") {
				name += "_total"
			}
			f.Name = &name
			for _, m := range f.Metric {
				m.Label = snakeLabels(m.Label)
			}
		}
		return families, err
	})
}

// snakeLabels returns renamed copies of labels, because the next scrape reuses the originals.
func snakeLabels(labels []*dto.LabelPair) []*dto.LabelPair {
	renamed := make([]*dto.LabelPair, len(labels))
	for i, l := range labels {
		name := snake(l.GetName())
		renamed[i] = &dto.LabelPair{Name: &name, Value: l.Value}
	}
	return renamed
}

// wordBoundary matches the word boundaries in camelCase names such as electSelf and RPCType.
var wordBoundary = regexp.MustCompile(`([a-z])([A-Z])|([A-Z])([A-Z][a-z])`)

func snake(name string) string {
	return strings.ToLower(wordBoundary.ReplaceAllString(name, "${1}${3}_${2}${4}"))
}
