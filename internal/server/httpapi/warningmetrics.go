package httpapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/server/service"
)

var (
	activeWarning = newDesc("warning", "1 for each of this node's warnings, even if the status merges it into another.", "name")
	fullIn        = newDesc("full_in_seconds",
		"Time until a quota, or the disk, is full at its recent growth; absent if that is over a year.", "name")
	quotaRejections = newDesc("quota_rejections_total",
		"Requests that a quota outside the inbox rejected, including the transactions of messages.", "name")
)

func collectWarnings(ch chan<- prometheus.Metric, s *service.Stats) {
	seen := map[string]bool{}
	for _, w := range s.Warnings {
		if !seen[w.Name] {
			seen[w.Name] = true
			ch <- prometheus.MustNewConstMetric(activeWarning, prometheus.GaugeValue, 1, w.Name)
		}
	}
	for _, f := range s.Forecasts {
		ch <- prometheus.MustNewConstMetric(fullIn, prometheus.GaugeValue, f.FullIn.Seconds(), f.Name)
	}
	for quota, count := range s.QuotaRejections {
		ch <- prometheus.MustNewConstMetric(quotaRejections, prometheus.CounterValue, float64(count), quota)
	}
}
