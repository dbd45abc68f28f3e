package httpapi

import (
	"net/http"
	"strconv"

	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// showClient returns a page of what the registry knows about one client.
func (a *api) showClient(w http.ResponseWriter, r *request) *problem.Details {
	if !r.query.Has("id") {
		return badRequest("parameter id is missing; /v1/clients lists the client IDs")
	}
	query := &kvoncev1.ClientRead{Id: parameter(r, "id", 0, parseUnsigned), Limit: parameter(r, "limit", 0, parseUnsigned),
		AfterSequence: parameter(r, "after_sequence", 0, parseUnsigned), AfterKey: parameter(r, "after_key", nil, parseText)}
	out, p := a.read(w, r, &kvoncev1.Read{Kind: &kvoncev1.Read_Client{Client: query}})
	if p != nil {
		return p
	}
	page := kvjson.ClientView(out.GetRead().GetClient())
	if next := out.GetRead().GetClient().GetNext(); next != nil {
		r.query.Set("after_sequence", strconv.FormatUint(next.GetAfterSequence(), 10))
		page["next"] = r.nextPageURL("after_key", string(next.GetAfterKey()))
	}
	writeJSON(w, page)
	return nil
}

// listLocks returns a page of the holders and waiters of locks.
func (a *api) listLocks(w http.ResponseWriter, r *request) *problem.Details {
	query := &kvoncev1.LocksRead{Prefix: parameter(r, "prefix", nil, parseText),
		AfterKey: parameter(r, "after", nil, parseText), Limit: parameter(r, "limit", 0, parseUnsigned)}
	out, p := a.read(w, r, &kvoncev1.Read{Kind: &kvoncev1.Read_Locks{Locks: query}})
	if p != nil {
		return p
	}
	locks := out.GetRead().GetLocks()
	writePage(w, r, "locks", locks, out.GetRead().GetMore(), kvjson.LockEntry, string(lastOf(locks).GetKey()))
	return nil
}
