package httpapi

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/keycheck"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var inboxOperations = []operation{
	{http.MethodPost, "/v1/inbox/process/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/process-batch/{consumer}", sequenced(), (*api).processBatch},
	{http.MethodPost, "/v1/inbox/begin/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/extend/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/complete/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/abandon/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/release/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/resolve/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/retry/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/redrive/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/discard/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/stop/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/unstop/{consumer}/{key}", sequenced(), (*api).inboxCall},
	{http.MethodPost, "/v1/inbox/pause/{consumer}", sequenced(), (*api).pause},
	{http.MethodPost, "/v1/inbox/pause-all", sequenced(), (*api).pause},
	{http.MethodPost, "/v1/inbox/resume/{consumer}", sequenced(), (*api).resume},
	{http.MethodPost, "/v1/inbox/resume-all", sequenced(), (*api).resume},
	{http.MethodPut, "/v1/inbox/consumer/{consumer}", sequenced(), (*api).inboxCall},
	{http.MethodDelete, "/v1/inbox/consumer/{consumer}", sequenced(), (*api).resetConsumer},
	{http.MethodGet, "/v1/inbox/consumer/{consumer}", readParameters, (*api).getConsumer},
	{http.MethodGet, "/v1/inbox/consumers", pageParameters, (*api).listConsumers},
	{http.MethodGet, "/v1/inbox/message/{consumer}/{key}", readParameters, (*api).getMessage},
	{http.MethodGet, "/v1/inbox/messages/{consumer}", messageParameters, (*api).listMessages},
	{http.MethodGet, "/v1/inbox/dead-letters/{consumer}", letterParameters, (*api).listDeadLetters},
	{http.MethodGet, "/v1/inbox/dead-letters/{consumer}/{key}", pageParameters, (*api).listDeadLetters},
	{http.MethodGet, "/v1/inbox/stopped/{consumer}", pageParameters, (*api).listStopped},
	{http.MethodGet, "/v1/inbox/stats", readParameters, (*api).stats},
}

var (
	readParameters = []string{"consistency", "max_age"}
	pageParameters = []string{"after", "limit", "consistency", "max_age"}
)

// inboxCall handles the inbox call that the path names.
func (a *api) inboxCall(w http.ResponseWriter, r *request) *problem.Details {
	name := strings.Split(r.operation.path, "/")[3]
	call, err := kvjson.ParseCall(name, r.body)
	if err != nil {
		return parseProblem("invalid request body", err)
	}
	if (name == "process" || name == "begin") && keycheck.Unset(string(r.key)) {
		return unsetKeyProblem(r.key)
	}
	if !r.namesClient() { // The limit can change, but a sequenced write must be the same in every attempt.
		truncatePayload(call, a.node.MaxPayloadBytes())
	}
	return a.submit(w, r, call)
}

func unsetKeyProblem(key []byte) *problem.Details {
	return badRequest("message key %s looks like an unset variable; give each message a unique key", key)
}

// truncatePayload drops the part of a message body that a dead letter would not store, to keep that
// part out of the Raft log.
func truncatePayload(call *kvoncev1.InboxCall, limit uint64) {
	truncate := func(payload []byte) []byte { return payload[:min(uint64(len(payload)), limit)] }
	if delivery := cmp.Or(call.GetProcess().GetDelivery(), call.GetBegin().GetDelivery()); delivery != nil {
		delivery.Payload = truncate(delivery.Payload)
	}
	if abandon := call.GetAbandon(); abandon != nil {
		abandon.Payload = truncate(abandon.Payload)
	}
}

func (a *api) pause(w http.ResponseWriter, r *request) *problem.Details {
	pause := &kvoncev1.Pause{All: len(r.consumer) == 0}
	return a.submitWithoutBody(w, r, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Pause{Pause: pause}})
}

func (a *api) resume(w http.ResponseWriter, r *request) *problem.Details {
	resume := &kvoncev1.Resume{All: len(r.consumer) == 0}
	return a.submitWithoutBody(w, r, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_Resume{Resume: resume}})
}

// submitWithoutBody is like the submit method, but rejects a request that has a body, because the
// caller may have expected the body to limit what the call affects.
func (a *api) submitWithoutBody(w http.ResponseWriter, r *request, call *kvoncev1.InboxCall) *problem.Details {
	if r.hasBody() {
		return badRequest("%s takes no request body", r.operation.path)
	}
	return a.submit(w, r, call)
}

func (a *api) resetConsumer(w http.ResponseWriter, r *request) *problem.Details {
	return a.submit(w, r, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_SetConsumer{SetConsumer: &kvoncev1.SetConsumer{}}})
}

// sendCall sends an inbox call or a batch. Unless it is sequenced, the node sends it only once. The
// client can safely retry, because the message key deduplicates the call.
func (a *api) sendCall(w http.ResponseWriter, r *request, c *kvoncev1.Command) (*kvoncev1.Response, *problem.Details) {
	if r.namesClient() {
		return a.sendSequenced(w, r, c)
	}
	r.recorded = true
	return r.reserveForWrite(a.node.Call(r.Context(), &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: c}})), nil
}

// submit sends an inbox call and writes its response.
func (a *api) submit(w http.ResponseWriter, r *request, call *kvoncev1.InboxCall) *problem.Details {
	call.Consumer, call.MessageKey = r.consumer, r.key
	out, p := a.sendCall(w, r, &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: call}})
	if p != nil {
		return p
	}
	decision, p := r.decision(out, call.GetAbandon().GetGiveUp())
	if p == nil {
		writeJSON(w, decision)
	}
	return p
}

// decision converts the response to an inbox call into a response body or an error.
func (r *request) decision(out *kvoncev1.Response, gaveUp bool) (kvjson.Object, *problem.Details) {
	if out.GetCode() != kvoncev1.Code_OK {
		return nil, problemOf(out)
	}
	status := out.GetCommand().GetInbox().GetStatus()
	switch {
	case gaveUp && status == kvoncev1.InboxResult_ABANDONED:
		return nil, reject(notGivenUp, "message released for a retry, not rejected: an earlier attempt may have had a side effect")
	case gaveUp && status == kvoncev1.InboxResult_DEAD:
	default:
		if p := inboxProblem(out); p != nil {
			return nil, p
		}
	}
	decision := kvjson.Decision(out.GetCommand(), out.GetClusterTimeMs())
	if action := r.successAction(status); action != "" {
		decision["action"] = action
	}
	return decision, nil
}

// inboxProblem returns the error that corresponds to an inbox status, or nil if the status is not
// an error.
func inboxProblem(out *kvoncev1.Response) *problem.Details {
	i := out.GetCommand().GetInbox()
	// Treat an unknown status as an error, because a 200 response would make the worker acknowledge
	// the message.
	if _, known := kvoncev1.InboxResult_Status_name[int32(i.GetStatus())]; !known {
		return newProblem(kvoncev1.Code_TIMEOUT, problem.Unknown,
			fmt.Sprintf("the leader responded with the unknown message status %d; upgrade this node", i.GetStatus()))
	}
	s, bad := i.GetStatus().Standing()
	if !bad {
		return nil
	}
	p := newProblem(i.GetStatus(), outcomeOf(s.Outcome), s.Message)
	if i.GetStopped() {
		p.Stopped, p.Detail = true, kvoncev1.StoppedMessage
	}
	if i.GetStatus() == kvoncev1.InboxResult_CONFLICT {
		p.Outcome = problem.Refused // the earlier request may be this same request with a different encoding
	}
	if i.GetStatus() == kvoncev1.InboxResult_IN_PROGRESS {
		p.RetryAfterMs = max(1, i.GetUntilMs()-min(i.GetUntilMs(), out.GetClusterTimeMs()))
	}
	return p
}

// readInbox queries the inbox. It also returns the cluster time at which the result was read.
func (a *api) readInbox(w http.ResponseWriter, r *request, query *kvoncev1.InboxRead) (out *kvoncev1.ReadResult, now uint64, p *problem.Details) {
	query.Consumer = r.consumer
	m := r.newRead()
	m.Kind = &kvoncev1.Read_Inbox{Inbox: query}
	response, p := a.read(w, r, m)
	return response.GetRead(), response.GetClusterTimeMs(), p
}

func (a *api) getMessage(w http.ResponseWriter, r *request) *problem.Details {
	out, now, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Message{Message: &kvoncev1.GetMessage{MessageKey: r.key}}})
	found := slices.Concat(out.GetInbox().GetMessages(), out.GetInbox().GetStopped())
	switch {
	case p != nil:
		return p
	case len(found) == 0:
		return reject(notFound, "message not found")
	}
	writeJSON(w, kvjson.Message(found[0], now))
	return nil
}

func (a *api) getConsumer(w http.ResponseWriter, r *request) *problem.Details {
	out, _, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Consumers{Consumers: &kvoncev1.ListConsumers{Only: true}}})
	switch {
	case p != nil:
		return p
	case len(out.GetInbox().GetConsumers()) == 0:
		return reject(notFound, "consumer not found: it is not declared and has no messages")
	}
	writeJSON(w, kvjson.Consumer(out.GetInbox().GetConsumers()[0]))
	return nil
}

func (a *api) stats(w http.ResponseWriter, r *request) *problem.Details {
	out, _, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Stats{Stats: &kvoncev1.GetInboxStats{}}})
	if p == nil {
		stats := kvjson.InboxStats(out.GetInbox().GetStats())
		stats["all_paused"] = out.GetInbox().GetAllPaused()
		writeJSON(w, stats)
	}
	return p
}

func (a *api) listMessages(w http.ResponseWriter, r *request) *problem.Details {
	after := parameter(r, "after", cursor{}, parseCursor)
	since, err := strconv.ParseUint(cmp.Or(after.position, "0"), 10, 64)
	if err != nil {
		return badRequest("parameter after: %v", invalidCursor(after.String()))
	}
	out, now, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Messages{Messages: &kvoncev1.ListMessages{
		State: parameter(r, "state", kvoncev1.MessageRecord_UNCERTAIN, parseState), Filter: r.inboxFilter(),
		Limit: parameter(r, "limit", 0, parseUnsigned), AfterSinceMs: since, AfterMessageKey: []byte(after.key)}}})
	if p != nil {
		return p
	}
	next := out.GetInbox().GetNext()
	writePage(w, r, "messages", out.GetInbox().GetMessages(), out.GetMore(),
		func(m *kvoncev1.MessageRecord) kvjson.Object { return kvjson.Message(m, now) },
		cursor{strconv.FormatUint(next.GetSinceMs(), 10), string(next.GetMessageKey())}.String())
	return nil
}

// listDeadLetters lists the dead letters of a consumer. If the path has a message key, it lists
// only that key's dead letters and includes their payloads.
func (a *api) listDeadLetters(w http.ResponseWriter, r *request) *problem.Details {
	after := parameter(r, "after", cursor{}, parseCursor)
	fingerprint, err := hex.DecodeString(after.position)
	if err != nil {
		return badRequest("parameter after: %v", invalidCursor(after.String()))
	}
	payloads := len(r.key) > 0
	out, now, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_DeadLetters{DeadLetters: &kvoncev1.ListDeadLetters{
		MessageKey: r.key, Payloads: payloads, Filter: r.inboxFilter(), Limit: parameter(r, "limit", 0, parseUnsigned),
		AfterMessageKey: []byte(after.key), AfterFingerprint: fingerprint}}})
	if p != nil {
		return p
	}
	next := out.GetInbox().GetNext()
	writePage(w, r, "dead_letters", out.GetInbox().GetDeadLetters(), out.GetMore(),
		func(d *kvoncev1.DeadLetter) kvjson.Object { return kvjson.DeadLetter(d, now, payloads) },
		cursor{hex.EncodeToString(next.GetFingerprint()), string(next.GetMessageKey())}.String())
	return nil
}

func (a *api) listConsumers(w http.ResponseWriter, r *request) *problem.Details {
	r.consumer = []byte(parameter(r, "after", cursor{}, parseCursor).key)
	out, _, p := a.readInbox(w, r, &kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Consumers{Consumers: &kvoncev1.ListConsumers{
		Limit: parameter(r, "limit", 0, parseUnsigned)}}})
	if p != nil {
		return p
	}
	writePage(w, r, "consumers", out.GetInbox().GetConsumers(), out.GetMore(), kvjson.Consumer,
		cursor{key: string(lastOf(out.GetInbox().GetConsumers()).GetName())}.String())
	return nil
}

// cursor identifies the last element of a page: its key, and its timestamp or fingerprint.
type cursor struct{ position, key string }

func (c cursor) String() string { return c.position + "/" + c.key }

func parseCursor(s string) (cursor, error) {
	position, key, ok := strings.Cut(s, "/")
	if !ok {
		return cursor{}, invalidCursor(s)
	}
	return cursor{position, key}, nil
}

func invalidCursor(s string) error {
	return fmt.Errorf("invalid cursor %q; follow the next field of a page", s)
}

func parseState(s string) (kvoncev1.MessageRecord_State, error) {
	state, ok := kvoncev1.MessageRecord_State_value[strings.ToUpper(s)]
	if !ok || state == 0 {
		return 0, unknownValue(s, "in_progress, completed, released, uncertain, stale or dead")
	}
	return kvoncev1.MessageRecord_State(state), nil
}

// writePage writes one page of a list, with the URL of the next page if there is one.
func writePage[T any](
	w http.ResponseWriter, r *request, name string, list []T, more bool,
	toJSON func(T) kvjson.Object, after string,
) {
	page := kvjson.Object{name: objects(list, toJSON)}
	if more {
		page["next"] = r.nextPageURL("after", after)
	}
	writeJSON(w, page)
}

// lastOf returns the last element of a list, or the zero value if the list is empty.
func lastOf[T any](list []T) (last T) {
	if len(list) > 0 {
		last = list[len(list)-1]
	}
	return last
}

// objects converts a list to a JSON array, which is never null.
func objects[T any](list []T, toJSON func(T) kvjson.Object) []kvjson.Object {
	out := make([]kvjson.Object, len(list))
	for i, x := range list {
		out[i] = toJSON(x)
	}
	return out
}

// nextPageURL returns the request's URL with the given paging parameter set to value.
func (r *request) nextPageURL(parameter, value string) string {
	query := maps.Clone(r.query)
	query.Set(parameter, value)
	return idempotencykey.SentPath(r.URL) + "?" + query.Encode()
}
