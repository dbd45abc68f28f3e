package service

import (
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/access"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// withholdOps removes the operation results from the response to a duplicate, unless the caller may
// read every key that they came from. They belong to the first delivery's transaction, which
// another user may have sent, so the permission check on this caller's request does not cover them.
func (q *requestHandler) withholdOps(claim access.Claim, r *fsm.Result, out *kvoncev1.CommandResult) {
	if out.GetInbox().GetStatus() != kvoncev1.InboxResult_DUPLICATE || len(out.GetOps()) == 0 {
		return
	}
	view := q.replica.View()
	if !view.Access().Enabled {
		return
	}
	if a, err := r.Answer(); err != nil || authorize(view, claim, needsToSee(a)...) != nil {
		out.Ops = nil
	}
}

// recipientOf returns the caller whose permissions limit the response to an admitted command.
//
// An Idempotency-Key needs no limit: the node computes its fingerprint from the request, so a
// duplicate has the same transaction, for which the caller has just been authorized.
func recipientOf(claim access.Claim, c *fsm.Command) access.Claim {
	if c.Inbox != nil && c.Inbox.Scope == inbox.ScopeHTTP {
		return access.Claim{Local: true}
	}
	return claim
}

// needsToSee returns the permissions required for the operation results of a stored response.
func needsToSee(a *fsm.Answer) (needs []access.Need) {
	sources := a.Sources
	if len(sources) == 0 {
		sources = inferSources(a.Ops)
	}
	for _, s := range sources {
		n := access.Need{Right: access.Read, Space: access.Keys, Name: string(s.Key)}
		if s.Range {
			n = needOfRange(access.Read, s.Key, s.End)
		}
		needs = append(needs, n)
	}
	return needs
}

// inferSources derives the source keys of a response that was stored without them. A numeric result
// does not name its key, so it is treated as coming from any key.
func inferSources(ops []fsm.OpResult) (list []fsm.Source) {
	for _, o := range ops {
		if o.Number != 0 || o.Length != 0 || o.Deleted > uint64(len(o.Keys)) {
			return []fsm.Source{{Range: true}}
		}
		for _, kv := range o.Keys {
			list = append(list, fsm.Source{Key: kv.Key})
		}
	}
	return list
}
