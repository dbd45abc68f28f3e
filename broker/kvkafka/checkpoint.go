package kvkafka

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The formats of an offset commit's metadata.
const (
	runningFormat = "kvonce running %d"
	stoppedFormat = "kvonce stopped %d"
)

// minMargin is the least number of offsets by which an owner is assumed to have run ahead of its
// last commit when it crashed. Owners commit early when they have used half of the margin.
const minMargin = 10_000

// checkpoint is the content of an offset commit. Kafka does not mark redeliveries, so the commit's
// metadata tells the next owner which records an earlier owner may have crashed on.
type checkpoint struct {
	offset kgo.EpochOffset
	// running means that the owner may have handed out more records after the commit.
	running bool
	// inFlight is the offset after the last record that a handler may have or may have crashed on.
	inFlight int64
}

// unknownCheckpoint differs from every real one, so the next commit is not skipped.
var unknownCheckpoint = checkpoint{offset: kgo.EpochOffset{Offset: -1}}

func (c checkpoint) metadata() string {
	if c.running {
		return fmt.Sprintf(runningFormat, c.inFlight)
	}
	return fmt.Sprintf(stoppedFormat, c.inFlight)
}

// parseCheckpoint treats the commits of other programs as clean stops.
func parseCheckpoint(stored commit) checkpoint {
	c := checkpoint{offset: stored.offset}
	if _, err := fmt.Sscanf(stored.metadata, runningFormat, &c.inFlight); err == nil {
		c.running = true
	} else if _, err := fmt.Sscanf(stored.metadata, stoppedFormat, &c.inFlight); err != nil {
		c.inFlight = 0
	}
	return c
}

// inherit initializes p from the previous owner's checkpoint and the first records.
func (p *partition) inherit(previous checkpoint, first batch, margin int64) {
	p.loaded, p.next = true, previous.offset
	if p.next.Offset < 0 { // the group has never committed
		p.next = first.start
	}
	p.mark, p.suspect = p.next, min(previous.inFlight, first.HighWatermark)
	if previous.running {
		p.suspect += min(margin, first.HighWatermark-p.suspect)
	}
}

// runningCheckpoint includes the inherited range, so that repeated crashes widen it. It returns
// false if p has nothing to commit.
func (p *partition) runningCheckpoint() (checkpoint, bool) {
	c := checkpoint{offset: p.mark, running: true, inFlight: max(p.mark.Offset, p.suspect, p.handedOut)}
	return c, p.loaded && p.ownership.Err() == nil
}

// stoppedCheckpoint passes on the inherited records that are still unsettled, and the records that
// a handler may still have.
func (p *partition) stoppedCheckpoint() (checkpoint, bool) {
	c := checkpoint{offset: p.mark, inFlight: max(p.mark.Offset, p.suspect)}
	if p.used.records > 0 {
		c.inFlight = max(c.inFlight, p.handedOut)
	}
	return c, p.loaded
}
