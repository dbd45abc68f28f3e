package service

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withholdOps removes the operation results from the response to a duplicate message, unless the
// caller may read every key that the results came from. The results belong to the transaction of
// the first delivery, which another user may have sent. The permission check on this caller's
// request therefore does not cover them.
func (h *requestHandler) withholdOps(creds access.Credentials, r *fsm.Result, out *kvoncev1.CommandResult) {
	if out.GetInbox().GetStatus() != kvoncev1.InboxResult_DUPLICATE || len(out.GetOps()) == 0 {
		return
	}
	view := h.replica.View()
	if !view.Access().Enabled {
		return
	}
	if a, err := r.Response(); err != nil || !permits(view, creds, needsToSee(a)...) {
		out.Ops = nil
	}
}

// recipientOf returns the caller whose permissions determine what the response to an admitted
// command may contain.
//
// The response to a write with an Idempotency-Key needs no restriction. The node computes the
// fingerprint from the request, so a duplicate has the same transaction, and the caller has just
// been authorized for that transaction.
func recipientOf(creds access.Credentials, c *fsm.Command) access.Credentials {
	if c.Inbox != nil && c.Inbox.Scope == inbox.ScopeHTTP {
		return access.Credentials{Local: true}
	}
	return creds
}

// needsToSee returns the permissions that are required to see the operation results in a stored
// response.
func needsToSee(a *fsm.Response) (needs []access.Need) {
	sources := a.Sources
	if len(sources) == 0 {
		sources = inferSources(a.Ops)
	}
	for _, s := range sources {
		n := access.Need{Permission: access.Read, Space: access.Keys, Name: string(s.Key)}
		if s.Range {
			n = needOfRange(access.Read, s.Key, s.End)
		}
		needs = append(needs, n)
	}
	return needs
}

// inferSources derives the source keys of a response that was stored without them. A numeric result
// does not name its key, so inferSources assumes that it may have come from any key.
func inferSources(ops []fsm.OpResult) (list []fsm.Source) {
	for _, o := range ops {
		if o.Number != 0 || o.Length != 0 || o.Deleted > uint64(len(o.Keys)) {
			return []fsm.Source{{Range: true}}
		}
		if created := o.CreatedKey(); created != nil {
			list = append(list, prefixOf(created))
			continue
		}
		for _, kv := range o.Keys {
			list = append(list, fsm.Source{Key: kv.Key})
		}
	}
	return list
}

// prefixOf returns the range of the prefix under which a PutNext created a key.
func prefixOf(created []byte) fsm.Source {
	prefixBytes := max(0, len(created)-fsm.NextKeySuffixBytes) // An imported response may hold any key.
	start, end := fsm.NextKeyRange(created[:prefixBytes])
	return fsm.Source{Key: start, Range: true, End: end}
}
