package httpapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/server/health"
)

// The quota metrics have the same label as kvonce_setting, so that a query can divide usage by the
// limit.
var (
	quotaUsed = newDesc("quota_used",
		"Usage of a quota, in the unit of its setting. For a per-consumer quota, the highest of any consumer.", "name")
	quotaProjected = newDesc("quota_projected",
		"Usage of a quota that the recent rate times the retention leads to; 0 during the first minute.", "name")
)

func collectQuotas(ch chan<- prometheus.Metric, desc *prometheus.Desc, quotas []health.Quota) {
	for _, q := range quotas {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(q.Used), q.Name)
	}
}
