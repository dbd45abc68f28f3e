package httpapi

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// otherConsumers is the label for the combined total of all consumers that do not have their
	// own time series.
	otherConsumers = "(other)"
	// maxLabelBytes is how much of a consumer's name appears in its label.
	maxLabelBytes = 128
)

var (
	consumerPending = newDesc("consumer_pending",
		"Messages that are in progress or waiting for a retry.", "consumer")
	consumerFailing = newDesc("consumer_failing",
		"Pending messages that have failed at least once.", "consumer")
	consumerLongestPending = newDesc("consumer_longest_pending_seconds",
		"Longest time from the first attempt at a pending message to its latest activity.", "consumer")
	consumerUncertain   = newDesc("consumer_uncertain", "Uncertain messages.", "consumer")
	consumerDeadLetters = newDesc("consumer_dead_letters", "Dead letters in the inbox.", "consumer")
	consumerPaused      = newDesc("consumer_paused", "1 while the consumer is paused; a count for (other).", "consumer")
	consumerStopped     = newDesc("consumer_stopped", "Messages that an operator has stopped.", "consumer")
	consumerCalls       = newDesc("consumer_calls_total",
		"Inbox calls by workers that this node handled as the leader.", "consumer", "status")
)

// consumerCollector exports the per-consumer metrics of one scrape.
type consumerCollector service.ConsumerStats

// Describe implements prometheus.Collector.
func (consumerCollector) Describe(ch chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(consumerCollector{}, ch)
}

// Collect implements prometheus.Collector.
func (c consumerCollector) Collect(ch chan<- prometheus.Metric) {
	collectBacklog(ch, otherConsumers, c.OtherBacklog)
	for _, backlog := range c.Backlogs {
		collectBacklog(ch, consumerLabel(backlog.Consumer), backlog)
	}
	collectCalls(ch, otherConsumers, c.OtherCalls)
	for name, counts := range c.Calls {
		collectCalls(ch, consumerLabel(name), counts)
	}
}

func collectBacklog(ch chan<- prometheus.Metric, label string, b service.Backlog) {
	for desc, value := range map[*prometheus.Desc]float64{
		consumerPending:        float64(b.Pending),
		consumerFailing:        float64(b.Failing),
		consumerLongestPending: b.LongestPending.Seconds(),
		consumerUncertain:      float64(b.Uncertain),
		consumerDeadLetters:    float64(b.DeadLetters),
		consumerPaused:         float64(b.Paused),
		consumerStopped:        float64(b.Stopped),
	} {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, label)
	}
}

// collectCalls exports one consumer's call counts by status. It omits statuses that have not
// occurred, except for PROCESSED, which measures throughput.
func collectCalls(ch chan<- prometheus.Metric, label string, counts service.CallCounts) {
	for i, n := range counts {
		if status := kvoncev1.InboxResult_Status(i); n > 0 || status == kvoncev1.InboxResult_PROCESSED {
			ch <- prometheus.MustNewConstMetric(consumerCalls, prometheus.CounterValue, float64(n),
				label, strings.ToLower(status.String()))
		}
	}
}

// consumerLabel returns a short, printable label that is unique to the consumer. A consumer name
// can contain any bytes, and one invalid or duplicate label would cause the whole scrape to fail.
func consumerLabel(name string) string {
	if len(name) > maxLabelBytes {
		sum := sha256.Sum256([]byte(name))
		return fmt.Sprintf("%q...%x", name[:maxLabelBytes], sum[:16])
	}
	if quoted := strconv.Quote(name); quoted != `"`+name+`"` || name == otherConsumers {
		return quoted
	}
	return name
}
