package main

import (
	"cmp"
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/capacity"
)

// excess is a use of the inbox beyond the largest workload that fits.
type excess struct {
	By      string `json:"by"` // "data" or "traffic"
	Quota   string `json:"quota"`
	Amount  uint64 `json:"amount"`
	Planned uint64 `json:"planned"`
}

// excesses compares the plan with the stored data, and with what the current traffic will store.
func (f *clusterFit) excesses() []excess {
	all, planned := []excess{}, f.workload().Plan().Usage
	compare := func(by string, amounts map[fsm.Setting]float64) {
		for _, s := range []fsm.Setting{fsm.InboxRecords, fsm.InboxBytes} { // These totals determine the hardware.
			if amounts[s] > planned[s] {
				all = append(all, excess{by, capacity.Name(s), uint64(amounts[s]), uint64(planned[s])})
				return
			}
		}
	}
	compare("data", f.used)
	compare("traffic", f.projected)
	return all
}

func (f *clusterFit) excessNotes() []string {
	notes := []string{}
	for _, e := range f.excesses() {
		amount, planned := capacity.Amount(e.Quota, float64(e.Amount)), capacity.Amount(e.Quota, float64(e.Planned))
		remedy := fmt.Sprintf("but the plan has room for %s, limited by %s. Add capacity, or shorten the retention.",
			planned, describeLimit(f.hardware))
		if e.By == "data" {
			notes = append(notes, fmt.Sprintf("The stored data does not fit: it takes %s of %s, %s", amount, e.Quota, remedy))
		} else {
			notes = append(notes, fmt.Sprintf("The current traffic does not fit: with the current retention, it will bring "+
				"%s to %s, %s%s", e.Quota, amount, remedy, f.sizingHint()))
		}
	}
	return notes
}

// sizingHint names the command that sizes hosts for the current rate of messages, if there are any.
func (s *survey) sizingHint() string {
	retention := cmp.Or(s.retention, fromMs(s.Settings[fsm.InboxRetention]))
	rate := (s.projected[fsm.InboxRecords] - s.projected[fsm.HTTPKeyRecords]) / retention.Seconds()
	if rate <= 0 {
		return ""
	}
	return fmt.Sprintf(" To size the hosts, run 'kvclient capacity --rate %.0f/s' with your retention and sizes.",
		capacity.RoundUp(rate))
}
