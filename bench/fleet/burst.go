package fleet

import (
	"bytes"
	"context"
	"math"
	"os"
	"time"

	"github.com/kvonce/kvonce/bench/fleet/clients"
)

const (
	burstFactor = 5
	burstTime   = 30 * time.Second
	// burstPatience is twice the time in which a cluster at its capacity works off the burst.
	burstPatience = 2 * burstFactor * burstTime
	// burstWindow is the period over which the rate is averaged.
	burstWindow = 5 * time.Second
)

// burst offers a multiple of the capacity, and follows the clients until their backlog is gone.
func (t *trial) burst(ctx context.Context) error {
	burst := clients.Burst{Rate: t.rate, Writes: int(t.rate * burstTime.Seconds())}
	if err := t.warmUp(ctx, "Burst", burst); err != nil {
		return err
	}
	began, capacity := time.Now(), t.rate/t.overloadFactor
	allEnded := func() bool { return len(t.counted.Acks)+t.counted.NotApplied+t.counted.Unknown == burst.Writes }
	seconds, err := t.await(ctx, burstPatience, allEnded)
	if err != nil {
		return err
	}
	t.report("Offered (messages/s)", t.rate)
	t.report("Rate during the burst / capacity", t.counted.Acks.Rate(began, burstTime)/capacity)
	t.report("Lowest rate until the backlog is gone / capacity", lowestRate(t.counted.Acks, began, t.polled)/capacity)
	t.report("Time until the backlog is gone (s)", seconds)
	return t.reportLogLines()
}

// lowestRate returns the rate of the slowest whole window between two times.
func lowestRate(acks clients.Acks, from, until time.Time) float64 {
	lowest := math.Inf(1)
	for ; until.Sub(from) >= burstWindow; from = from.Add(burstWindow) {
		lowest = min(lowest, acks.Rate(from, burstWindow))
	}
	return lowest
}

func (t *trial) reportLogLines() error {
	lines := 0
	for _, d := range t.drivers {
		text, err := os.ReadFile(d.log)
		if err != nil {
			return err
		}
		lines += bytes.Count(text, []byte("\n"))
	}
	t.report("Log lines of all clients", float64(lines))
	return nil
}
