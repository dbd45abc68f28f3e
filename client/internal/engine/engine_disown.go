package engine

import (
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// disownedBegin is a Begin call whose caller has stopped waiting. No worker would hold its grant, and a
// message with external side effects would become uncertain although its work never started.
type disownedBegin struct {
	consumer, key []byte
	position      int // in the request's batch, if it has one
}

// disown ensures that a grant is released if it is issued. It also cancels the request, because a
// later grant would block the caller's next Begin. If that stops a batch, its other callers send
// their calls singly.
func (e *engine) disown(c *call, begin disownedBegin, now time.Time) {
	c.disowned = append(c.disowned, begin)
	if c.abandoned || c.partlyAbandoned {
		e.cancel(c, now)
	}
	if c.finished {
		e.releaseDisowned(c)
	}
}

// releaseDisowned queues an Abandon call for each grant of a finished request that no caller will use.
func (e *engine) releaseDisowned(c *call) {
	for _, begin := range c.disowned {
		result := begin.resultIn(c.response)
		if result.GetStatus() == kvoncev1.InboxResult_GRANTED && e.stopped == nil {
			e.open++
			begin.newRelease(result.GetFence()).enqueue(&e.writes)
		}
	}
}

func (b disownedBegin) resultIn(r *kvoncev1.Response) *kvoncev1.InboxResult {
	if batch := r.GetBatch(); b.position < len(batch) {
		return batch[b.position].GetCommand().GetInbox()
	}
	return r.GetCommand().GetInbox()
}

func (b disownedBegin) newRelease(fence uint64) *call {
	release := &kvoncev1.InboxCall{Consumer: b.consumer, MessageKey: b.key,
		Kind: &kvoncev1.InboxCall_Abandon{Abandon: &kvoncev1.Abandon{Fence: fence, NotSent: true}}}
	pb := &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: release}}
	c := newCommand(kindWrite, Command{Op: "abandon", Proto: pb})
	c.releasesGrant = true
	return c
}

// takeUnsentReleases removes the releases of disowned grants from the queue, and returns them.
func (e *engine) takeUnsentReleases() (releases []*call) {
	for element := e.writes.Front(); element != nil; {
		c := callAt(element)
		element = element.Next()
		if c.releasesGrant {
			e.writes.remove(c)
			releases = append(releases, c)
		}
	}
	return releases
}
