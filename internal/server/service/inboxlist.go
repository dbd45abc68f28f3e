package service

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// maxListedBytes limits the size of a page of inbox records, because results and payloads can
	// be large. The first record is included even if it exceeds the limit.
	maxListedBytes = 1 << 20
	// maxSkippedBytes limits the work for one filtered page. Each item that the filter rejects
	// counts at least inbox.Overhead bytes, so a page examines at most about 16,000 of them.
	maxSkippedBytes = 4 << 20
)

// page collects the items that the each function yields, until it reaches the given limit or
// maxListedBytes. It also reports whether more items remain.
func page[T proto.Message](limit uint64, each func(add func(T) bool)) (list []T, more bool) {
	if limit == 0 || limit > maxListed {
		limit = maxListed
	}
	size := 0
	each(func(x T) bool {
		size += proto.Size(x)
		if more = uint64(len(list)) == limit || (size > maxListedBytes && len(list) > 0); !more {
			list = append(list, x)
		}
		return !more
	})
	return list, more
}

// scan applies a filter to the items of one page, and bounds how many it rejects.
type scan struct {
	box    *inbox.Inbox
	now    uint64
	wallAt func(clusterTime uint64) uint64
	filter *kvoncev1.InboxFilter
	// prefix, downstream and text are the filter's strings, the last two in lower case.
	prefix, downstream, text string
	skipped                  uint64
}

func newScan(view *fsm.State, f *kvoncev1.InboxFilter) *scan {
	return &scan{box: view.Inbox(), now: view.Time(), wallAt: view.WallAt, filter: f, prefix: string(f.GetKeyPrefix()),
		downstream: strings.ToLower(f.GetDownstreamKey()), text: strings.ToLower(f.GetErrorText())}
}

// matches checks the conditions that messages and dead letters share. A step key matches because it
// starts with the downstream key, which has a fixed length.
func (s *scan) matches(k inbox.Key, text string, at uint64) bool {
	return strings.HasPrefix(k.Message, s.prefix) && s.inRange(at) &&
		(s.text == "" || strings.Contains(strings.ToLower(text), s.text)) &&
		(s.downstream == "" || strings.HasPrefix(s.downstream, k.Downstream()))
}

// inRange reports whether a cluster time is in the filter's range of wall times. Wall times need
// not follow the order of cluster times, so a scan cannot seek to the range.
func (s *scan) inRange(at uint64) bool {
	since, until := s.filter.GetSinceUnixMs(), s.filter.GetUntilUnixMs()
	if since == 0 && until == 0 {
		return true
	}
	wall := s.wallAt(at)
	return wall != 0 && since <= wall && (until == 0 || wall < until)
}

// oldEnough reports whether a cluster time is at least age milliseconds in the past.
func (s *scan) oldEnough(at, age uint64) bool { return age <= s.now-min(at, s.now) }

// skip counts an item that the filter rejected, and reports whether the scan may continue.
func (s *scan) skip(size uint64) bool {
	s.skipped += size
	return !s.exhausted()
}

func (s *scan) exhausted() bool { return s.skipped >= maxSkippedBytes }

// finish completes a page, given the last item that was listed or skipped. It reports whether more
// items may remain.
func (s *scan) finish(out *kvoncev1.InboxView, more bool, last *kvoncev1.InboxCursor) bool {
	more = more || s.exhausted()
	if out.Filtered = s.filter != nil; out.Filtered && more {
		out.Next = last
	}
	return more
}

func (s *scan) messages(c inbox.ConsumerKey, m *kvoncev1.ListMessages, out *kvoncev1.InboxView) (more bool) {
	last := inbox.Place{Since: m.GetAfterSinceMs(), Message: string(m.GetAfterMessageKey())}
	out.Messages, more = page(m.GetLimit(), func(add func(*kvoncev1.MessageRecord) bool) {
		s.box.List(c, inbox.State(m.GetState()), last, func(r *inbox.Record) bool {
			if !s.oldEnough(r.Since, max(m.GetMinAgeMs(), s.filter.GetMinAgeMs())) {
				return false // records are sorted oldest first
			}
			match := s.matches(r.Key, r.LastError, r.Since)
			if match && !add(messageTo(r)) {
				return false
			}
			last = r.Place()
			return match || s.skip(r.Size())
		})
	})
	return s.finish(out, more, &kvoncev1.InboxCursor{SinceMs: last.Since, MessageKey: []byte(last.Message)})
}

func (s *scan) deadLetters(c inbox.ConsumerKey, m *kvoncev1.ListDeadLetters, out *kvoncev1.InboxView) (more bool) {
	only := string(m.GetMessageKey())
	var last inbox.DeadLetter
	out.DeadLetters, more = page(m.GetLimit(), func(add func(*kvoncev1.DeadLetter) bool) {
		eachLetter(s.box, c, m, func(d *inbox.DeadLetter) bool {
			if (only != "" && d.Message != only) || !strings.HasPrefix(d.Message, s.prefix) {
				return false // dead letters are sorted by key
			}
			match := s.matchesLetter(d)
			if match && !add(deadLetterTo(d, m.GetPayloads())) {
				return false
			}
			last.Message, last.Fingerprint = d.Message, d.Fingerprint
			return match || s.skip(inbox.Overhead+uint64(len(d.Message)+len(d.Text)))
		})
	})
	return s.finish(out, more, &kvoncev1.InboxCursor{MessageKey: []byte(last.Message), Fingerprint: []byte(last.Fingerprint)})
}

func (s *scan) matchesLetter(d *inbox.DeadLetter) bool {
	reason := s.filter.GetReason()
	return (reason == 0 || reason == kvoncev1.DeadLetter_Reason(d.Reason)) &&
		s.oldEnough(d.Last, s.filter.GetMinAgeMs()) && s.matches(d.Key, d.Text, d.Last)
}

// eachLetter calls f for the dead letters after the request's cursor, until f returns false. It
// skips those that sort before the requested key or key prefix.
func eachLetter(box *inbox.Inbox, c inbox.ConsumerKey, m *kvoncev1.ListDeadLetters, f func(*inbox.DeadLetter) bool) {
	after, fingerprint := string(m.GetAfterMessageKey()), string(m.GetAfterFingerprint())
	if first := max(string(m.GetMessageKey()), string(m.GetFilter().GetKeyPrefix())); after < first {
		// The cursor is exclusive, so listing from it would skip a dead letter with an empty
		// fingerprint.
		after, fingerprint = first, ""
		if d, ok := box.DeadLetter(inbox.Key{ConsumerKey: c, Message: first}, ""); ok && !f(d) {
			return
		}
	}
	box.Letters(c, after, fingerprint, f)
}

// checkFilter rejects a filter that could never match.
func checkFilter(m *kvoncev1.InboxRead) error {
	f := filterOf(m)
	since, until := f.GetSinceUnixMs(), f.GetUntilUnixMs()
	switch {
	case m.GetMessages() != nil && f.GetReason() != 0:
		return invalid("reason", "applies only to dead letters")
	case until != 0 && until <= since:
		return invalid("until", "must be later than since")
	}
	return nil
}

// filterOf returns the filter of an inbox query, or nil if it has none.
func filterOf(m *kvoncev1.InboxRead) *kvoncev1.InboxFilter {
	if f := m.GetMessages().GetFilter(); f != nil {
		return f
	}
	return m.GetDeadLetters().GetFilter()
}
