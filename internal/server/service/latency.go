package service

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// latencyBuckets are the histogram's upper bounds, in seconds.
var latencyBuckets = []float64{.0005, .001, .002, .005, .01, .02, .05, .1, .2, .5, 1, 2, 5, 10}

// latencyHistogram records request latency by method and response code.
type latencyHistogram struct {
	*prometheus.HistogramVec
	// ok caches the series for successful responses, by method. Nearly all responses are
	// successful, and looking up a series by its labels costs more than recording the observation.
	ok map[string]prometheus.Observer
}

func newLatencyHistogram() *latencyHistogram {
	t := &latencyHistogram{ok: map[string]prometheus.Observer{}}
	t.HistogramVec = prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "kvonce_request_seconds",
		Help:    "Latency of requests that this node handled, by method and response code. The leader counts forwarded requests.",
		Buckets: latencyBuckets}, []string{"method", "code"})
	for _, method := range []string{"read", "write", "message", "batch"} {
		t.ok[method] = t.series(method, kvoncev1.Code_OK)
	}
	return t
}

func (t *latencyHistogram) series(method string, code kvoncev1.Code) prometheus.Observer {
	if s := t.ok[method]; s != nil && code == kvoncev1.Code_OK {
		return s
	}
	return t.WithLabelValues(method, kvoncev1.Code_name[int32(code)])
}

// timed wraps the reply function so that the request's latency is recorded. The messages of a batch
// also count as single calls, so that their metrics do not depend on how a client has grouped them.
func (h *requestHandler) timed(method string, reply replyFunc) replyFunc {
	began := time.Now()
	return func(out *kvoncev1.Response) {
		seconds := time.Since(began).Seconds()
		h.latency.series(method, out.GetCode()).Observe(seconds)
		for _, message := range out.GetBatch() {
			if message.GetCode() != kvoncev1.Code_NOT_RUN {
				h.latency.series("message", message.GetCode()).Observe(seconds)
			}
		}
		reply(out)
	}
}

// writeLatencies returns this node's latency histogram for successful writes and inbox calls.
func (h *requestHandler) writeLatencies() *kvoncev1.Times {
	out := &kvoncev1.Times{AtMost: make([]*kvoncev1.TimeBound, len(latencyBuckets))}
	for i, bound := range latencyBuckets {
		out.AtMost[i] = &kvoncev1.TimeBound{Seconds: bound}
	}
	for _, method := range []string{"write", "message"} {
		var m dto.Metric
		_ = h.latency.ok[method].(prometheus.Histogram).Write(&m) // cannot fail for a histogram
		out.Count += m.GetHistogram().GetSampleCount()
		for i, b := range m.GetHistogram().GetBucket() {
			out.AtMost[i].Count += b.GetCumulativeCount()
		}
	}
	return out
}

// methodOf returns the method label of a request for metrics and traces. HTTP requests get the same
// labels as requests from registered clients.
func methodOf(r *kvoncev1.Request) string {
	command := r.GetUnregistered()
	switch k := r.GetKind().(type) {
	case *kvoncev1.Request_Read:
		return "read"
	case *kvoncev1.Request_Write:
		command = k.Write.GetCommand()
	case *kvoncev1.Request_Register:
		return "register"
	case *kvoncev1.Request_Touch:
		return "touch"
	case *kvoncev1.Request_Cancel:
		return "cancel"
	case *kvoncev1.Request_Close:
		return "close"
	}
	if command.GetProcessBatch() != nil || command.GetImportItems() != nil {
		return "batch"
	}
	if command.GetInbox() != nil {
		return "message"
	}
	return "write"
}

// Times returns a collector for this node's request latencies and the latencies of each stage of a
// write.
func (s *Service) Times() prometheus.Collector { return latencyCollector{s} }

type latencyCollector struct{ service *Service }

// Describe implements prometheus.Collector. It sends no descriptors, because the metrics do not
// exist until the node has started.
func (latencyCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (t latencyCollector) Collect(ch chan<- prometheus.Metric) {
	if h := t.service.started.Load(); h != nil {
		h.latency.Collect(ch)
		h.replica.Collect(ch)
	}
}
