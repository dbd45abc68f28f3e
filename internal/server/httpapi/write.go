package httpapi

import (
	"net/http"
	"slices"
	"strconv"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// put sets a key. It reads the key back in the same transaction, to get the entity tag and to learn
// whether the key was newly created.
func (a *api) put(w http.ResponseWriter, r *request) *problem.Details {
	put := &kvoncev1.Put{Key: r.key, Value: r.body, TtlMs: parameter(r, "ttl", 0, parseMilliseconds), ReturnPrevious: parameter(r, "prev", false, parseFlag)}
	readBack := &kvoncev1.Range{Start: r.key, End: append(r.key[:len(r.key):len(r.key)], 0), KeysOnly: true}
	op, err := kvjson.PutOp(put, parameter(r, "ephemeral", false, parseFlag), parameter(r, "keep_ttl", false, parseFlag))
	if err != nil {
		return badRequest("a put %v", err)
	}
	ops, p := a.writeConditionally(w, r, op, &kvoncev1.Op{Kind: &kvoncev1.Op_Range{Range: readBack}})
	if p != nil {
		return p
	}
	stored := ops[1].GetKvs()[0]
	w.Header().Set("ETag", entityTag(stored.GetModRevision(), rawForm))
	if stored.GetVersion() == 1 {
		w.WriteHeader(http.StatusCreated)
		return nil
	}
	r.writePrevious(w, ops[0])
	return nil
}

// remove deletes a key. Deleting a missing key succeeds, so the request is safe to retry.
func (a *api) remove(w http.ResponseWriter, r *request) *problem.Details {
	d := &kvoncev1.Delete{Key: r.key, ReturnPrevious: parameter(r, "prev", false, parseFlag)}
	ops, p := a.writeConditionally(w, r, &kvoncev1.Op{Kind: &kvoncev1.Op_Delete{Delete: d}})
	if p != nil {
		return p
	}
	r.writePrevious(w, ops[0])
	return nil
}

// writePrevious writes the key's previous value if the client requested it and the key existed.
func (r *request) writePrevious(w http.ResponseWriter, o *kvoncev1.OpResult) {
	if o.GetPrevious() == nil {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	r.writeKey(w, o.GetPrevious())
}

// writeConditionally atomically checks the request's preconditions on its key and runs ops if they
// hold.
func (a *api) writeConditionally(w http.ResponseWriter, r *request, ops ...*kvoncev1.Op) ([]*kvoncev1.OpResult, *problem.Details) {
	match, none, p := r.conditions(rawForm, jsonForm)
	if p != nil {
		return nil, p
	}
	both := match.and(none)
	// Limit the size of the transaction, which repeats the key for each entity tag.
	if limit := a.node.MaxRequestBytes(); uint64(len(both.revisions)*len(r.key)) > limit {
		return nil, reject(kvoncev1.Code_REQUEST_TOO_LARGE, "If-Match and If-None-Match have too many entity tags for a key of %d bytes", len(r.key))
	}
	out, p := a.write(w, r, both.txn(r.key, ops...))
	if p == nil && len(out.GetOps()) == 0 {
		// Replayed responses must be identical across versions, so this wording must not change.
		p = reject(compareFailed, "the key isn't as If-Match or If-None-Match demands")
	}
	return out.GetOps(), p
}

func (a *api) increment(w http.ResponseWriter, r *request) *problem.Details {
	if r.hasBody() {
		return badRequest("an increment takes no request body; pass the amount in the query, as in ?by=5")
	}
	by := parameter(r, "by", 1, parseSigned)
	op := &kvoncev1.Op{Kind: &kvoncev1.Op_Increment{Increment: &kvoncev1.Increment{Key: r.key, Delta: by}}}
	if r.query.Has("min") {
		i := &kvoncev1.IncrementWithMin{Key: r.key, Delta: by, Min: parameter(r, "min", 0, parseSigned)}
		op.Kind = &kvoncev1.Op_IncrementWithMin{IncrementWithMin: i}
	}
	out, p := a.write(w, r, &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{op}})
	if p != nil {
		return p
	}
	n := out.GetOps()[0].GetNumber()
	if r.asJSON {
		writeJSON(w, kvjson.Object{"value": n})
		return nil
	}
	writeRaw(w, strconv.AppendInt(nil, n, 10))
	return nil
}

func (a *api) refresh(w http.ResponseWriter, r *request) *problem.Details {
	if r.hasBody() || !r.query.Has("ttl") {
		return badRequest("a refresh needs a TTL in the query, as in ?ttl=30s, and takes no request body")
	}
	refresh := &kvoncev1.Refresh{Key: r.key, TtlMs: parameter(r, "ttl", 0, parseMilliseconds)}
	out, p := a.write(w, r, &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{{Kind: &kvoncev1.Op_Refresh{Refresh: refresh}}}})
	if p != nil {
		return p
	}
	if out.GetOps()[0].GetNumber() == 0 {
		// Replayed responses must be identical across versions, so this wording must not change.
		return reject(notFound, "the key does not exist or has expired")
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (a *api) txn(w http.ResponseWriter, r *request) *problem.Details {
	t, err := kvjson.ParseTxn(r.body)
	if err != nil {
		return parseProblem("invalid transaction", err)
	}
	out, p := a.write(w, r, t)
	if p != nil {
		return p
	}
	writeJSON(w, kvjson.TxnResult(t, out))
	return nil
}

// write executes a transaction and reports its revision and log index in headers. The response to a
// request with an Idempotency-Key omits the index, because every replay must be identical.
func (a *api) write(w http.ResponseWriter, r *request, t *kvoncev1.Txn) (*kvoncev1.CommandResult, *problem.Details) {
	if r.invalid != nil {
		return nil, r.invalid
	}
	out, p := a.send(w, r, t)
	if p != nil {
		return nil, p
	}
	result := out.GetCommand()
	r.recorded = r.recorded || result.GetInbox() != nil
	if result.GetInbox().GetStatus() == kvoncev1.InboxResult_DUPLICATE {
		w.Header().Set("Idempotent-Replayed", "true")
	}
	switch {
	case out.GetCode() != kvoncev1.Code_OK:
		return nil, problemOf(out)
	case result.GetInbox() == nil:
		setNumber(w, "Kvonce-Index", out.GetIndex())
	default:
		if p := keyedWriteProblem(out); p != nil {
			return nil, p
		}
	}
	setNumber(w, "Kvonce-Revision", result.GetRevision())
	return result, nil
}

// send submits a transaction. If the request has an Idempotency-Key, the transaction goes through
// the inbox. Without that header or a sequence number, a retry cannot be distinguished from a new
// request, so the write is proposed at most once. POST requests are then rejected, unless they only
// read.
func (a *api) send(w http.ResponseWriter, r *request, t *kvoncev1.Txn) (*kvoncev1.Response, *problem.Details) {
	c := &kvoncev1.Command{Kind: &kvoncev1.Command_Txn{Txn: t}}
	if r.namesClient() {
		return a.sendSequenced(w, r, c)
	}
	key, err := idempotencykey.Parse(r.Header)
	switch {
	case err != nil:
		return nil, badRequest("%v", err)
	case key != "":
		return r.reserveForWrite(a.node.Process(r.Context(), r.keyedRequest(key, t))), nil
	case r.Header.Get("X-Idempotency-Key") != "": // The caller expects retries to be safe.
		return nil, reject(keyRequired, "X-Idempotency-Key does not deduplicate a write; rename the header to Idempotency-Key")
	case r.Method == http.MethodPost && !onlyReads(t):
		return nil, reject(keyRequired, "%s requires an Idempotency-Key header so that retries are safe", r.operation.path)
	}
	out := r.reserveForWrite(a.node.Call(r.Context(), &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: c}}))
	if out.GetOutcome() == kvoncev1.Outcome_REFUSED {
		out.Outcome = kvoncev1.Outcome_NOT_APPLIED // without an Idempotency-Key, this attempt is the only one
	}
	return out, nil
}

// onlyReads reports whether a transaction can change nothing, which makes it safe to repeat.
func onlyReads(t *kvoncev1.Txn) bool {
	isNotGet := func(op *kvoncev1.Op) bool { return op.GetGet() == nil }
	return !slices.ContainsFunc(t.GetThenOps(), isNotGet) && !slices.ContainsFunc(t.GetElseOps(), isNotGet)
}
