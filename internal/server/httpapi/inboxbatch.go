package httpapi

import (
	"net/http"

	"github.com/kvonce/kvonce/internal/wire/keycheck"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (a *api) processBatch(w http.ResponseWriter, r *request) *problem.Details {
	batch, p := a.readBatch(r)
	if p != nil {
		return p
	}
	out, p := a.sendCall(w, r, &kvoncev1.Command{Kind: &kvoncev1.Command_ProcessBatch{ProcessBatch: batch}})
	if p != nil {
		return p
	}
	if out.GetCode() != kvoncev1.Code_OK {
		r.recorded = r.namesClient() // No message was looked up, so another attempt may have applied some.
		return problemOf(out)
	}
	result := func(one *kvoncev1.BatchResponse) kvjson.Object { return r.batchResult(one.Single(out)) }
	writeJSON(w, kvjson.Object{"results": objects(out.GetBatch(), result)})
	return nil
}

func (a *api) readBatch(r *request) (*kvoncev1.ProcessBatch, *problem.Details) {
	messages, err := kvjson.ParseBatch(r.body)
	if err != nil {
		return nil, parseProblem("invalid request body", err)
	}
	isSequenced := r.namesClient()
	for _, m := range messages {
		if keycheck.Unset(string(m.GetMessageKey())) {
			return nil, unsetKeyProblem(m.GetMessageKey())
		}
		if !isSequenced { // see inboxCall
			truncatePayload(m.Call(r.consumer), a.node.MaxPayloadBytes())
		}
	}
	return &kvoncev1.ProcessBatch{Consumer: r.consumer, Messages: messages}, nil
}

// batchResult returns the body that a single call would have had. An error is nested, because both
// bodies have a status field.
func (r *request) batchResult(out *kvoncev1.Response) kvjson.Object {
	decision, p := r.decision(out, false)
	if p == nil {
		return decision
	}
	p.Title, p.Action = http.StatusText(p.Status), r.errorAction(p)
	return kvjson.Object{"action": p.Action, "error": p}
}
