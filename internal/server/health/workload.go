package health

import (
	"math"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/server/capacity"
)

var benchmark = inbox.ConsumerKey{Scope: inbox.ScopeUser, Name: capacity.BenchmarkConsumer}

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
// records. Both omit a benchmark.
func sampleWorkload(box *inbox.Inbox) (largest largestConsumers, retentionMs uint64) {
	var sum, records float64
	box.Usages(func(k inbox.ConsumerKey, u inbox.Usage) bool {
		if k.Scope != inbox.ScopeUser || k == benchmark {
			return true
		}
		largest.consider(k.Name, sizeOf(u))
		if c, ok := box.Consumer(k); ok {
			sum, records = sum+float64(u.Records)*float64(c.Retention), records+float64(u.Records)
		}
		return true
	})
	return largest, uint64(math.Round(sum / max(1, records)))
}
