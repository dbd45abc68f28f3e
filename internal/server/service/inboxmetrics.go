package service

import (
	"sync/atomic"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// DuplicateAges are the histogram bounds for the age of duplicates. The age is the time from a
// message's first processing to its redelivery, as a fraction of its retention. Ages near 1 mean
// that a redelivery nearly came too late to be recognized as a duplicate.
var DuplicateAges = [...]float64{0.01, 0.1, 0.25, 0.5, 0.75, 0.9, 1}

// Deliveries counts the inbox calls that a node has handled since it started.
type Deliveries struct {
	// Statuses counts the calls by kvoncev1.InboxResult_Status.
	Statuses [statuses]uint64
	// Ages holds the cumulative count of duplicates for each bound in DuplicateAges. AgeSum is the
	// sum of their ages.
	Ages   [len(DuplicateAges)]uint64
	AgeSum float64
	// OverQuota counts the calls that an inbox quota rejected.
	OverQuota uint64
}

const statuses = kvoncev1.InboxResult_CHANGED + 1

// deliveryCounters holds the atomic counters from which a Deliveries value is built.
type deliveryCounters struct {
	statuses [statuses]atomic.Uint64
	ages     [len(DuplicateAges)]atomic.Uint64
	permille atomic.Uint64 // sum of the ages, in thousandths
	// overQuota omits paused consumers, although their calls fail with the same code.
	overQuota atomic.Uint64
}

// count records the response to an inbox call, and ignores other responses. The now argument is the
// cluster time at which the response was produced.
func (d *deliveryCounters) count(out *kvoncev1.Response, now uint64) {
	if out.GetCode() == kvoncev1.Code_INBOX_FULL && !out.GetPaused() {
		d.overQuota.Add(1)
	}
	r := out.GetCommand().GetInbox()
	s := r.GetStatus()
	if s <= 0 || s >= statuses {
		return
	}
	d.statuses[s].Add(1)
	if !isDuplicate(s) || now < r.GetSinceMs() {
		return
	}
	age := float64(now-r.GetSinceMs()) / float64(max(1, r.GetUntilMs()-r.GetSinceMs()))
	d.permille.Add(uint64(age * 1000))
	for i, bound := range DuplicateAges {
		if age <= bound {
			d.ages[i].Add(1)
		}
	}
}

func isDuplicate(s kvoncev1.InboxResult_Status) bool {
	return s == kvoncev1.InboxResult_DUPLICATE || s == kvoncev1.InboxResult_DUPLICATE_RESULT_GONE
}

func (d *deliveryCounters) read() (out Deliveries) {
	for i := range d.statuses {
		out.Statuses[i] = d.statuses[i].Load()
	}
	for i := range d.ages {
		out.Ages[i] = d.ages[i].Load()
	}
	out.AgeSum = float64(d.permille.Load()) / 1000
	out.OverQuota = d.overQuota.Load()
	return out
}
