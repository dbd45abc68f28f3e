package fsm

import (
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

const (
	// maxRemovedBytes limits the amount of expired inbox data that one entry removes: removal stops
	// once this amount is reached. This bounds how much the entry reads from the archive.
	maxRemovedBytes = 8 * mib
	// maxBytesPerMillisecond limits the total size of the messages that may finish within one
	// millisecond of cluster time. When the limit is reached, cluster time is forced to advance.
	// This is necessary because cluster time pauses under overload, and only messages from past
	// milliseconds can be archived. Applying this much data takes far longer than 1 ms, so cluster
	// time remains a lower bound on real time.
	maxBytesPerMillisecond = 16 * mib
)

// UseArchive sets the archive from which the state and its copies read finished messages. From then
// on, [State.Apply] and reads of the inbox can panic with an [*inbox.ArchiveError].
func (s *State) UseArchive(a inbox.Archive) { s.inbox.UseArchive(a) }

// Archives reports whether the feature level allows archiving.
func (s *State) Archives() bool { return s.Level() >= archiveLevel }

// ArchivableBytes returns the total size of the messages that [State.Archivable] returns. It takes
// constant time.
func (s *State) ArchivableBytes() uint64 {
	if !s.Archives() {
		return 0
	}
	_, bytes := s.inbox.Unarchived()
	return bytes - s.inbox.FinishedBytesAt(s.time)
}

// Archivable returns the finished messages that can move to the archive, oldest first.
func (s *State) Archivable() []*inbox.Record { return s.inbox.Archivable(s.time) }

// MarkArchived frees the memory of a batch of messages that were written to the archive; see
// [inbox.Inbox.MarkArchived]. It changes neither the digest nor the result of any entry.
func (s *State) MarkArchived(batch []*inbox.Record) { s.inbox.MarkArchived(batch) }

// StartTail makes finished messages go straight to the sink whenever cluster time advances; see
// [inbox.Inbox.StartTail]. It changes neither the digest nor the result of any entry.
func (s *State) StartTail(sink inbox.Sink) { s.inbox.StartTail(s.time, sink) }

// earliestNextTime returns the minimum cluster time of the next entry; see maxBytesPerMillisecond.
func (s *State) earliestNextTime() uint64 {
	if s.inbox.FinishedBytesAt(s.time) >= maxBytesPerMillisecond && s.Archives() {
		return s.time + 1
	}
	return s.time
}

// removedEnough reports whether the inbox has shrunk by maxRemovedBytes since it had the given
// size.
func (s *State) removedEnough(inboxBytesBefore uint64) bool {
	return inboxBytesBefore >= s.inbox.Bytes()+maxRemovedBytes && s.Archives()
}

func (s *State) addOptionalQuotas(limits *inbox.Limits) {
	if !s.Archives() {
		return
	}
	limits.MemoryBytes = s.settings[InboxMemoryBytes]
	limits.ConsumerRecords = s.settings[InboxConsumerRecords]
	limits.ConsumerBytes = s.settings[InboxConsumerBytes]
	limits.HTTPRecords = s.settings[HTTPKeyRecords]
	limits.HTTPBytes = s.settings[HTTPKeyBytes]
	limits.Shares = s.HasShares()
}

// HasShares reports whether [inbox.Limits.Shares] applies.
func (s *State) HasShares() bool {
	return s.Level() >= sharesLevel && (s.settings[InboxConsumerRecords] > 0 || s.settings[InboxConsumerBytes] > 0)
}

// MessageKeys returns the message keys that a log entry's commands refer to, so that a node can
// load those messages into its cache before it applies the entry.
func MessageKeys(entry []byte) (keys []inbox.Key) {
	e, err := DecodeEntry(entry)
	if err != nil {
		return nil
	}
	e.forEachInboxCall(FeatureLevel, func(call []byte) {
		if c := inbox.DecodeCall(canon.NewReader(call)); c.Message != "" {
			keys = append(keys, c.Key)
		}
	})
	e.forEachImportedItem(func(encoded []byte) {
		if item, err := inbox.DecodeItem(encoded); err == nil && item.Entity == nil {
			keys = append(keys, item.Key())
		}
	})
	return keys
}
