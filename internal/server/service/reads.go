package service

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// errTooOld means that a serializable read cannot satisfy the requested maximum age.
var errTooOld = errors.New("this node's state is older than the requested maximum age, " +
	"or its age is unknown; use a linearizable read, which also refreshes the age")

func (h *requestHandler) read(creds access.Credentials, m *kvoncev1.Read, reply replyFunc) error {
	if m.GetKind() == nil { // Authorizing it first would tell a newer client that it lacks a permission.
		return missingOrUnknownKind("read", m)
	}
	if m.GetConsistency() == kvoncev1.Consistency_SERIALIZABLE {
		h.replica.AfterCatchUp(func(err error) {
			if err == nil {
				err = h.readLocal(creds, m, reply)
			}
			if unknownToken(creds, err) {
				go h.readCaughtUp(creds, m, reply)
			} else if err != nil {
				reply(h.rejection(err))
			}
		})
		return nil
	}
	if isSmallRead(m) && h.replica.Leads() != nil {
		reply = h.queryLeaderIfLate(creds, m, reply)
	}
	h.replica.Read(func(view *fsm.State, err error) {
		if err == nil && !view.CanServe() {
			err = replica.ErrNotReady
		}
		if err == nil {
			err = authorize(h.replica, view, creds, needOfRead(m))
		}
		if err != nil {
			reply(h.rejection(err))
			return
		}
		h.respondToRead(view, creds, m, reply)
	})
	return nil
}

// readCaughtUp retries a serializable read once, after catching up with the leader.
func (h *requestHandler) readCaughtUp(creds access.Credentials, m *kvoncev1.Read, reply replyFunc) {
	h.catchUp(context.Background())
	if err := h.readLocal(creds, m, reply); err != nil {
		reply(h.rejection(err))
	}
}

// readLocal serves a read from the local state and reports the state's age. It reads the age before
// it reads the state, so that the state is never older than the reported age.
func (h *requestHandler) readLocal(creds access.Credentials, m *kvoncev1.Read, reply replyFunc) error {
	age, known := h.replica.Age()
	if limit := time.Duration(m.GetMaxAgeMs()) * time.Millisecond; limit > 0 && (!known || age > limit) {
		return errTooOld
	}
	view := h.replica.View()
	if !view.CanServe() {
		return replica.ErrNotReady
	}
	if err := authorize(h.replica, view, creds, needOfRead(m)); err != nil {
		return err
	}
	h.respondToRead(view, creds, m, func(out *kvoncev1.Response) {
		if r := out.GetRead(); r != nil && known {
			r.AgeMs = new(uint64(age.Milliseconds()))
		}
		reply(out)
	})
	return nil
}

// respondToRead replies to a read without blocking. A read that may have to wait for the archive,
// or that examines many messages or locks, runs in its own goroutine.
func (h *requestHandler) respondToRead(view *fsm.State, creds access.Credentials, m *kvoncev1.Read, reply replyFunc) {
	if m.GetClient() != nil || m.GetLocks() != nil {
		go func() { reply(inspectionResponse(view, creds, m)) }()
		return
	}
	i := m.GetInbox()
	bulk := i.GetExport() != nil || i.GetCheckImport() != nil
	if (!bulk && i.GetMessage() == nil && i.GetMessages() == nil && i.GetStopped() == nil) || view.Inbox().Extent().Len() == 0 {
		if !bulk && filterOf(i) == nil {
			reply(readResponse(view, m))
		} else {
			go func() { reply(readResponse(view, m)) }()
		}
		return
	}
	go func() {
		var out *kvoncev1.Response
		if err := h.replica.ReadArchive(view, func(view *fsm.State) error { out = readResponse(view, m); return nil }); err != nil {
			out = h.rejection(err)
		}
		reply(out)
	}()
}

func readResponse(view *fsm.State, m *kvoncev1.Read) *kvoncev1.Response {
	result := &kvoncev1.ReadResult{Revision: view.Revision()}
	if keys := cmp.Or(m.GetRange(), m.GetReverseRange()); keys != nil && m.GetCountOnly() {
		result.Count = view.CountRange(keys.GetStart(), keys.GetEnd())
		return responseToRead(view, result)
	}
	switch k := m.GetKind().(type) {
	case *kvoncev1.Read_Get:
		if kv, ok := view.Read(k.Get.GetKey()); ok {
			result.Kvs = []*kvoncev1.KeyValue{keyValueTo(&kv)}
		}
	case *kvoncev1.Read_Range:
		kvs, more := view.ReadRange(k.Range.GetStart(), k.Range.GetEnd(), k.Range.GetLimit(), k.Range.GetKeysOnly())
		result.Kvs, result.More = keyValuesTo(kvs), more
	case *kvoncev1.Read_ReverseRange:
		r := k.ReverseRange
		kvs, more := view.ReadReverse(r.GetStart(), r.GetEnd(), r.GetLimit(), r.GetKeysOnly())
		result.Kvs, result.More = keyValuesTo(kvs), more
	case *kvoncev1.Read_Access:
		result.Access = accessTo(view.Access(), view.Time())
	case *kvoncev1.Read_Inbox:
		var err error
		if result.Inbox, result.More, err = inboxView(view, k.Inbox); err != nil {
			return responseToError(err)
		}
	default:
		return responseToError(missingOrUnknownKind("read", m))
	}
	return responseToRead(view, result)
}

func responseToRead(view *fsm.State, result *kvoncev1.ReadResult) *kvoncev1.Response {
	return &kvoncev1.Response{Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: view.Index(), Term: view.Term(),
		ClusterTimeMs: view.Time(), Result: &kvoncev1.Response_Read{Read: result}}
}
