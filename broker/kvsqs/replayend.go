package kvsqs

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"
)

const (
	// minIdle covers two long polls, because one can miss a message.
	minIdle = pollWait * 3 / 2
	// countLag is how long a replay waits for SQS's message counts, which can lag by a minute.
	countLag = 90 * time.Second
	// maxNamedGroups limits the message groups that an error names.
	maxNamedGroups = 10
)

// endDetector decides when a replay is over. Empty responses do not prove it, because copies can be
// hidden by another reader or blocked in their group. The queue's count does not either, because it
// lags. A replay is complete only when both agree.
type endDetector struct {
	receiver   *receiver
	held       *heldSet
	canRecheck bool
	blocked    []string        // the first FIFO message groups whose later copies cannot be reached
	cause      error           // why the latest blocked group could not be requeued
	requeued   map[string]bool // the message IDs of the copies that the replay has sent
}

func (d *endDetector) block(group string, cause error) {
	d.cause = cause
	if len(d.blocked) < maxNamedGroups && !slices.Contains(d.blocked, group) {
		d.blocked = append(d.blocked, group)
	}
}

// check returns nil if the replay must continue, [io.EOF] if it is complete, or another error.
func (d *endDetector) check(ctx context.Context, idle time.Duration) error {
	if idle < minIdle {
		return nil
	}
	url := d.receiver.url
	q, err := describeQueue(ctx, d.receiver.api, url)
	if err != nil {
		if isPermanent(err) || idle >= countLag {
			return fmt.Errorf("kvsqs: the replay may be incomplete: count the dead letters in queue %q: %w", url, err)
		}
		return nil
	}
	unreached := max(0, q.messages-d.held.sizeWith(d.requeued))
	switch {
	case len(d.blocked) > 0:
		return fmt.Errorf("kvsqs: the replay is incomplete: about %d dead letters in queue %q were not reached, "+
			"because SQS hides the rest of a message group behind %d skipped ones, which were not requeued (%w); "+
			"replay or delete the skipped dead letters of groups such as %q, and replay again",
			unreached, url, maxBatchSize, d.cause, d.blocked)
	case unreached == 0:
		return io.EOF
	case d.canRecheck:
		// A copy may have joined a group since the replay began to hold that group.
		d.canRecheck = false
		return d.held.releaseAll(ctx)
	case idle >= countLag:
		return fmt.Errorf("kvsqs: the replay is incomplete: about %d dead letters in queue %q were not reached; "+
			"stop other readers of the queue, and replay again", unreached, url)
	}
	return nil
}
