package service

import (
	"maps"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// CallCounts counts inbox calls by kvoncev1.InboxResult_Status.
type CallCounts [statuses]uint64

// consumerCalls counts the inbox calls of each consumer. The first maxNamedConsumers consumers are
// counted by name until the process exits, because evicting one of them would make a counter jump
// or decrease.
type consumerCalls struct {
	mu     sync.Mutex
	named  map[string]CallCounts
	others CallCounts
}

// counting wraps the reply function so that the response is counted if the command is an inbox call
// or a batch.
func (c *consumerCalls) counting(command *fsm.Command, reply replyFunc) replyFunc {
	call := command.Inbox
	if command.Kind == fsm.ProcessBatch {
		call = callAt(command, 0).Inbox
	}
	if call == nil || call.Scope != inbox.ScopeUser {
		return reply
	}
	consumer := call.Name
	return func(out *kvoncev1.Response) {
		c.add(consumer, out.GetCommand().GetInbox().GetStatus())
		for _, one := range out.GetBatch() {
			c.add(consumer, one.GetCommand().GetInbox().GetStatus())
		}
		reply(out)
	}
}

func (c *consumerCalls) add(consumer string, status kvoncev1.InboxResult_Status) {
	// CHANGED is not counted, because it is a response to an operator rather than to a worker.
	if status <= 0 || status >= statuses || status == kvoncev1.InboxResult_CHANGED {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	counts, known := c.named[consumer]
	if !known && len(c.named) == maxNamedConsumers {
		c.others[status]++
		return
	}
	if c.named == nil {
		c.named = map[string]CallCounts{}
	}
	counts[status]++
	c.named[consumer] = counts
}

func (c *consumerCalls) read() (named map[string]CallCounts, others CallCounts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.named), c.others
}
