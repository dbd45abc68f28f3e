package proxy

import (
	"fmt"
	"sync/atomic"
	"time"
)

// Direction is a direction of traffic through a proxy.
type Direction int

// The directions. Requests flow to the target, and responses to the client.
const (
	ToTarget Direction = iota
	ToClient
)

func (d Direction) String() string { return [...]string{"to target", "to client"}[d] }

// Flow describes the faults on one direction of traffic. The zero value forwards all data
// unchanged.
type Flow struct {
	// Delay is the latency added to all data. Jitter is the maximum additional latency, chosen at
	// random for each chunk. Data is never reordered.
	Delay, Jitter time.Duration
	// Stall buffers all data and delivers it when the stall ends. This is how a network partition
	// appears to an application, because TCP retransmits.
	Stall bool
	// Cut silently discards all data, and does not forward the closing of a connection. A new
	// connection appears to open, but never reaches the target. A TCP stream cannot have gaps, so a
	// connection that lost data is reset when the cut ends.
	Cut bool
	// Hold stalls the first connection that carries this text, starting at the matching chunk. The
	// buffered data is delivered when the flow is next changed, even if the sender has closed the
	// connection. This simulates a late message. Other connections are not affected.
	Hold string
	// BytesPerSecond limits the rate of each connection. Zero means no limit.
	BytesPerSecond int
	// Drop is the probability, from 0 to 1, that a chunk causes its connection to be dropped. The
	// proxy discards that chunk, keeps discarding data for a short time, and then resets the
	// connection. In the ToClient direction, the result is that requests take effect but their
	// responses are lost.
	Drop float64
}

// Validate returns an error if a field is out of range.
func (f Flow) Validate() error {
	if f.Delay < 0 || f.Jitter < 0 || f.BytesPerSecond < 0 || f.Drop < 0 || f.Drop > 1 {
		return fmt.Errorf("proxy: invalid flow %+v", f)
	}
	return nil
}

// setting is an active Flow.
type setting struct {
	Flow
	replaced chan struct{} // closed when another setting replaces this one
	holding  atomic.Bool   // whether Flow.Hold has matched a connection
}

// flowControl holds the current setting of one direction.
type flowControl struct{ current atomic.Pointer[setting] }

func (d *flowControl) set(f Flow) {
	if old := d.current.Swap(&setting{Flow: f, replaced: make(chan struct{})}); old != nil {
		close(old.replaced)
	}
}

// Stats holds the counters of a proxy since its creation.
type Stats struct {
	// Reset counts the open connections that were reset.
	Reset int64
	// Passed and Discarded count the bytes that were forwarded and discarded. Both are indexed by
	// Direction.
	Passed, Discarded [2]int64
	// Dropped counts the connections dropped by Flow.Drop.
	Dropped int64
}
