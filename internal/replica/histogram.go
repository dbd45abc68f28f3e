package replica

import "github.com/prometheus/client_golang/prometheus"

// newLatencyHistogram returns a histogram for the duration of one stage of a write, in seconds.
func newLatencyHistogram(name, help string) prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{Name: "kvonce_" + name + "_seconds", Help: help,
		Buckets: []float64{.0001, .0002, .0005, .001, .002, .005, .01, .02, .05, .1, .2, .5, 1, 5}})
}

// Collect sends this node's write latency histograms to ch.
func (r *Replica) Collect(ch chan<- prometheus.Metric) {
	for _, h := range []prometheus.Histogram{r.syncLatency, r.proposer.latency, r.machine.latency} {
		h.Collect(ch)
	}
}
