package archive

import (
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
)

// A snapshot only refers to archived records, so the leader first sends the records that the
// follower lacks. Each response tells the leader what to send next. The first request carries no
// records.

// defaultChunkBytes leaves space for one more record within the size limit of a gRPC message.
const defaultChunkBytes = 8 << 20

// errBadTransfer reports a transfer request or response that is malformed or meant for another
// cluster. Nothing was stored.
var errBadTransfer = errors.New("invalid transfer of archived messages")

// progress tracks which archived records a follower has received. It is stored with the records, so
// a transfer can resume after a restart or a leader change.
type progress struct {
	// index is the log index of the oldest snapshot for which this progress is valid. An older
	// snapshot may need records that were not sent.
	index uint64
	// All records with a cluster time below the range [from, to) are already stored. The records
	// within that range arrive in queue order.
	from, to uint64
	queue    inbox.Queue
	next     inbox.Place
}

// plan returns the range of records that a node still needs for the snapshot with the given index
// and bound. The first argument is the node's own state.
func (p progress) plan(own State, index, bound uint64) progress {
	if index < p.index {
		p = progress{}
	}
	if own.Index <= index {
		p.from = max(p.from, own.Extent.Bound())
	}
	p.index, p.to = index, min(p.to, bound)
	if p.from >= p.to {
		return progress{index: index, from: p.from, to: bound}
	}
	return p
}

func (p progress) complete() bool { return p.from >= p.to }

func (s *pebbleStore) Covers(own, snapshot State) bool {
	if s.Flush(own.Extent) != nil {
		return false
	}
	m := s.catalog.metadata.Load()
	if m.belongsToAnother(snapshot.Cluster) || !m.transfer.plan(own, snapshot.Index, snapshot.Extent.Bound()).complete() {
		return false
	}
	s.receiver.discardIncoming(0)
	return true
}

func badTransfer(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", errBadTransfer, err)
}

func (s *pebbleStore) Receive(own State, request []byte) (response []byte, stored int, err error) {
	switch canon.NewReader(request).Byte() {
	case quotaRequest:
		return nil, 0, s.receiver.receiveQuota(own, request)
	case fileRequest:
		return s.receiver.receiveFile(own, request)
	}
	return s.receiver.receiveRows(own, request)
}

func (p progress) after(records []*inbox.Record, last bool) progress {
	if last {
		return progress{index: p.index, from: p.to}
	}
	if n := len(records); n > 0 {
		p.queue, p.next = records[n-1].Queue(), records[n-1].Place().Next()
	}
	return p
}

func (p progress) append(b []byte) []byte {
	for _, n := range [...]uint64{p.index, p.from, p.to, p.next.Since} {
		b = canon.AppendUint(b, n)
	}
	b = append(b, byte(p.queue.Scope), byte(p.queue.State))
	return canon.AppendBytes(canon.AppendBytes(b, p.queue.Name), p.next.Message)
}

func decodeProgress(in *canon.Reader) (p progress) {
	p.index, p.from, p.to, p.next.Since = in.Uint(), in.Uint(), in.Uint(), in.Uint()
	p.queue.Scope, p.queue.State = inbox.Scope(in.Byte()), inbox.State(in.Byte())
	p.queue.Name = string(in.Bytes(inbox.MaxConsumerBytes))
	p.next.Message = string(in.Bytes(inbox.MaxMessageKeyBytes + 1))
	return p
}
