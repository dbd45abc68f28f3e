// Package progress reports the progress of long-running work, at a rate that a person can follow.
package progress

import "time"

// Interval is the time before the first report, and between two reports. Work that finishes sooner
// produces no report.
const Interval = 5 * time.Second

// Counter counts units of work. As an io.Writer it counts bytes. It is not safe for concurrent use.
type Counter struct {
	report func(total uint64)
	total  uint64
	last   time.Time
}

// NewCounter returns a counter that calls report at most once per Interval.
func NewCounter(report func(total uint64)) *Counter {
	return &Counter{report: report, last: time.Now()}
}

// Add counts n more units.
func (c *Counter) Add(n int) {
	c.total += uint64(n)
	if time.Since(c.last) >= Interval {
		c.report(c.total)
		c.last = time.Now()
	}
}

// Total returns the number of units so far.
func (c *Counter) Total() uint64 { return c.total }

// Write implements io.Writer.
func (c *Counter) Write(b []byte) (int, error) {
	c.Add(len(b))
	return len(b), nil
}
