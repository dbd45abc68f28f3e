package fsm

import (
	"slices"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func isImport(command []byte) bool { return len(command) > 0 && Kind(command[0]) == ImportItems }

// importItems imports each item on its own, and responds with one [inbox.ImportStatus] for each, as
// the result of an inbox call. Like the remedies, it cannot be rolled back and must be
// unregistered.
func (s *State) importItems(items [][]byte) *Response {
	if s.scratch.caller != 0 {
		return failed(InvalidCommand, 0, DetailRegistered)
	}
	limits := s.importLimits()
	at := inbox.Moment{Time: s.time, Index: s.index}
	statuses := decideItems(items, func(item inbox.Item) inbox.ImportStatus {
		return s.inbox.Import(at, &limits, item)
	})
	return &Response{
		Revision:  s.keys.revision,
		Succeeded: true,
		Inbox:     &inbox.Response{Status: inbox.Changed, Result: statuses},
	}
}

// CheckImport returns the statuses that a consumer's encoded items would get if there were no
// quotas, and their demands on the quotas. It does not modify the state.
func (s *State) CheckImport(c inbox.ConsumerKey, items [][]byte) (statuses []byte, _ []inbox.Demand) {
	var growth inbox.Usage
	limits := s.importLimits()
	statuses = decideItems(items, func(item inbox.Item) inbox.ImportStatus {
		return s.inbox.CheckImport(&limits, item, &growth)
	})
	demands := s.inbox.Demands(&limits, c, growth)
	return statuses, slices.DeleteFunc(demands[:], func(d inbox.Demand) bool { return d.Needed == 0 })
}

func (s *State) importLimits() inbox.Limits {
	limits := s.settings.inboxLimits()
	s.addOptionalQuotas(&limits)
	return limits
}

func decideItems(items [][]byte, decide func(inbox.Item) inbox.ImportStatus) []byte {
	statuses := make([]byte, len(items))
	for i, encoded := range items {
		status := inbox.ImportInvalid
		if item, err := inbox.DecodeItem(encoded); err == nil && hasValidResponse(item.Record) {
			status = decide(item)
		}
		statuses[i] = byte(status)
	}
	return statuses
}

// hasValidResponse reports whether a message's transaction could have stored the record's response.
func hasValidResponse(r *inbox.Record) bool {
	if r == nil || len(r.Response) == 0 {
		return true
	}
	a, err := DecodeResponse(r.Response)
	return err == nil && a.Failure == NoFailure && a.Inbox == nil && a.Batch == nil
}

// forEachImportedItem calls f with each encoded item that an entry imports.
func (e *Entry) forEachImportedItem(f func(item []byte)) {
	for i := range e.Items {
		if command := e.Items[i].Command; e.Items[i].Kind == ItemUnregistered && isImport(command) {
			c, _ := DecodeCommand(command) // an invalid command has no items
			for _, item := range c.Calls {
				f(item)
			}
		}
	}
}
