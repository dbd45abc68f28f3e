package httpapi

import (
	"net/http"

	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (a *api) listStopped(w http.ResponseWriter, r *request) *problem.Details {
	out, now, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Stopped{Stopped: &kvoncev1.ListStopped{
		AfterMessageKey: []byte(parameter(r, "after", cursor{}, parseCursor).key),
		Limit:           parameter(r, "limit", 0, parseUnsigned)}}})
	if p != nil {
		return p
	}
	writePage(w, r, "messages", out.GetInbox().GetStopped(), out.GetMore(),
		func(m *kvoncev1.MessageRecord) kvjson.Object { return kvjson.Message(m, now) },
		cursor{key: string(lastOf(out.GetInbox().GetStopped()).GetMessageKey())}.String())
	return nil
}
