package service

import (
	"cmp"
	"sync"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/wire/budget"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// resultWindowBytes limits the expected size of the results that one session waits for. A burst of
	// small requests could otherwise produce results faster than any client reads them. That would close
	// the session with unknown outcomes, and fill the stream that forwarded clients share.
	resultWindowBytes = 16 << 20
	// userResultBytes does the same for all sessions of a user, well within the node's response budget.
	userResultBytes = 3 * resultWindowBytes
	// smallResultBytes is not counted, because the limit on a session's requests bounds the total.
	smallResultBytes = 8 << 10
)

var errTooManyResults = &busyError{"large results in flight"}

// resultWindows holds the expected result bytes by session and by user. Its zero value is usable.
type resultWindows struct {
	mu       sync.Mutex
	sessions map[uint64]int
	users    map[budget.User]int
}

// take reserves space in both windows. Any size fits an empty window.
func (w *resultWindows) take(session uint64, user budget.User, size int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	fits := func(used, limit int) bool { return used == 0 || used+size <= limit }
	if !fits(w.sessions[session], resultWindowBytes) || !fits(w.users[user], userResultBytes) {
		return false
	}
	if w.sessions == nil {
		w.sessions, w.users = map[uint64]int{}, map[budget.User]int{}
	}
	w.sessions[session] += size
	w.users[user] += size
	return true
}

func (w *resultWindows) give(session uint64, user budget.User, size int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.sessions[session] -= size; w.sessions[session] == 0 {
		delete(w.sessions, session)
	}
	if w.users[user] -= size; w.users[user] == 0 {
		delete(w.users, user)
	}
}

// reserveResult counts an unregistered command against its caller's windows until the returned reply
// function is called. The quota for stored responses does the same for registered writes.
func (h *requestHandler) reserveResult(
	c transport.Caller, m *kvoncev1.Command, reply replyFunc,
) (replyFunc, error) {
	if m == nil || c.Session == 0 {
		return reply, nil
	}
	view := h.replica.View()
	// Only a known user can make the node scan ranges.
	size := expectedResult(view, m, func() bool { return permits(view, c.Credentials) })
	if size <= smallResultBytes {
		return reply, nil
	}
	user := h.budgets.UserOf(c.Credentials)
	if !h.results.take(c.Session, user, size) {
		return reply, errTooManyResults
	}
	return func(response *kvoncev1.Response) {
		h.results.give(c.Session, user, size)
		reply(response)
	}, nil
}

// expectedResult returns the size of the values that a command would return in the given state.
func expectedResult(view *fsm.State, m *kvoncev1.Command, mayScan func() bool) int {
	size := previousSize(view, m.GetPut(), m.GetDelete())
	for _, txn := range [...]*kvoncev1.Txn{m.GetTxn(), m.GetInbox().GetProcess().GetTxn(), m.GetInbox().GetComplete().GetTxn()} {
		size += max(resultOfOps(view, txn.GetThenOps(), mayScan), resultOfOps(view, txn.GetElseOps(), mayScan))
	}
	return size
}

func resultOfOps(view *fsm.State, ops []*kvoncev1.Op, mayScan func() bool) (size int) {
	for _, op := range ops {
		switch r := op.GetRange(); {
		case size > resultWindowBytes:
			return size
		case op.GetGet() != nil:
			size += view.ValueSize(op.GetGet().GetKey())
		case op.GetPutNext() != nil:
			size += len(op.GetPutNext().GetPrefix()) + fsm.NextKeySuffixBytes
		case r == nil:
			size += previousSize(view, cmp.Or(op.GetPut(), op.GetPutKeepTtl()), op.GetDelete())
		case mayScan():
			page, _ := view.ReadRange(r.GetStart(), r.GetEnd(), r.GetLimit(), r.GetKeysOnly())
			for i := range page {
				size += len(page[i].Key) + len(page[i].Value)
			}
		}
	}
	return size
}

func previousSize(view *fsm.State, put *kvoncev1.Put, del *kvoncev1.Delete) int {
	switch {
	case put.GetReturnPrevious():
		return view.ValueSize(put.GetKey())
	case del.GetReturnPrevious():
		return view.ValueSize(del.GetKey())
	}
	return 0
}
