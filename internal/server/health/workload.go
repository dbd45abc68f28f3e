package health

import (
	"math"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/capacity"
)

var benchmark = inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: capacity.BenchmarkConsumer}

// minJobSample is the number of messages from which a consumer with a job's retention counts as a
// steady workload.
const minJobSample = 1000

// isSmallJobSample reports whether a number of messages is too small to extrapolate over their
// consumer's retention. Over a job's ten years, one run in a minute would stand for 5 million.
func isSmallJobSample(c *inbox.Consumer, messages float64) bool {
	return c.Retention >= uint64(capacity.JobRetention.Milliseconds()) && messages < minJobSample
}

// UsedByWorkload is like Used, without a benchmark's records.
func (s UsageSample) UsedByWorkload(view *fsm.State) []Quota {
	quotas, omitted := usedQuotas(view, s.largestOfWorkload), view.Inbox().ConsumerUsage(benchmark)
	for i, q := range quotas {
		switch q.Name {
		case settingInfos[fsm.InboxRecords].Name:
			quotas[i].Used -= omitted.Records
		case settingInfos[fsm.InboxBytes].Name:
			quotas[i].Used -= omitted.Bytes
		}
	}
	return quotas
}

// sampleWorkload returns the largest consumers, and the retention weighted by each consumer's
// records. Both omit a benchmark, and the retention also omits jobs with few runs.
func sampleWorkload(box *inbox.Inbox) (largest largestConsumers, retentionMs uint64) {
	var sum, records float64
	box.Usages(func(k inbox.ConsumerKey, u inbox.Usage) bool {
		if k.Scope != inbox.ScopeUser || k == benchmark {
			return true
		}
		largest.consider(k.Name, sizeOf(u))
		if c, ok := box.Consumer(k); ok && !isSmallJobSample(c, float64(u.Records)) {
			sum, records = sum+float64(u.Records)*float64(c.Retention), records+float64(u.Records)
		}
		return true
	})
	return largest, uint64(math.Round(sum / max(1, records)))
}
