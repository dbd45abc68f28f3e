package httpapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	budgetUsed  = newDesc("budget_used", "Use of a resource that all clients of this node share.", "resource")
	budgetLimit = newDesc("budget_limit", "Amount of a shared resource that one user can take.", "resource")
	rejections  = newDesc("rejections_total", "Requests that this node rejected at one of its limits.", "resource")
	evictions   = newDesc("evictions_total", "Stalled or idle clients that this node disconnected to free memory or a connection slot.", "resource")
)

// budgetCollector publishes the state of a node's pools, and the errors of its HTTP API.
type budgetCollector struct {
	pools  *budget.Node
	errors *prometheus.CounterVec
}

func newErrorCounter() *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "kvonce_http_errors_total",
		Help: "Error responses of the HTTP API, including those to invalid requests."}, []string{"code"})
	c.WithLabelValues(kvoncev1.Code_BUSY.String()) // so that a rate shows the first rejection
	return c
}

// Describe implements prometheus.Collector.
func (c budgetCollector) Describe(ch chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, ch) }

// Collect implements prometheus.Collector.
func (c budgetCollector) Collect(ch chan<- prometheus.Metric) {
	c.errors.Collect(ch)
	for _, s := range c.pools.Stats() {
		ch <- prometheus.MustNewConstMetric(rejections, prometheus.CounterValue, float64(s.Rejected), s.Name)
		if s.Limit > 0 {
			ch <- prometheus.MustNewConstMetric(budgetUsed, prometheus.GaugeValue, float64(s.Used), s.Name)
			ch <- prometheus.MustNewConstMetric(budgetLimit, prometheus.GaugeValue, float64(s.Limit), s.Name)
			ch <- prometheus.MustNewConstMetric(evictions, prometheus.CounterValue, float64(s.Evicted), s.Name)
		}
	}
}
