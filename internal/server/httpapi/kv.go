package httpapi

import (
	"bytes"
	"net/http"
	"strconv"

	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func (a *api) get(w http.ResponseWriter, r *request) *problem.Details {
	withHeaders := prefersValueWithHeaders(r.Header)
	r.asJSON = r.asJSON && !withHeaders
	match, none, p := r.conditions(r.form())
	if p != nil {
		return p
	}
	m := r.newRead()
	m.Kind = &kvoncev1.Read_Get{Get: &kvoncev1.Get{Key: r.key}}
	out, p := a.read(w, r, m)
	if p != nil {
		return p
	}
	if len(out.GetRead().GetKvs()) == 0 {
		return reject(notFound, "key not found")
	}
	kv := out.GetRead().GetKvs()[0]
	if !match.holds(kv.GetModRevision()) {
		return reject(compareFailed, "If-Match failed: the current ETag is %s", entityTag(kv.GetModRevision(), r.form()))
	}
	w.Header().Set("ETag", entityTag(kv.GetModRevision(), r.form()))
	if withHeaders {
		setVersionHeaders(w, kv)
	}
	switch {
	case !none.holds(kv.GetModRevision()):
		setKeyHeaders(w, kv) // A cache updates its stored response with these.
		w.WriteHeader(http.StatusNotModified)
	case withHeaders:
		setKeyHeaders(w, kv)
		writeBytes(w, valueWithHeaders, kv.GetValue())
	default:
		r.writeKey(w, kv)
	}
	return nil
}

func setVersionHeaders(w http.ResponseWriter, kv *kvoncev1.KeyValue) {
	setNumber(w, "Kvonce-Version", kv.GetVersion())
	setNumber(w, "Kvonce-Create-Revision", kv.GetCreateRevision())
	setNumber(w, "Kvonce-Mod-Revision", kv.GetModRevision())
}

// setKeyHeaders sets the headers of every representation. It moves the remaining TTL to a header,
// because the body must not change unless the entity tag changes.
func setKeyHeaders(w http.ResponseWriter, kv *kvoncev1.KeyValue) {
	w.Header().Set("Vary", "Accept")
	if ttl := kv.GetTtlMs(); ttl > 0 {
		setNumber(w, "Kvonce-Ttl-Ms", ttl)
		kv.TtlMs = 0
	}
}

// writeKey responds with a key as JSON or as its raw value.
func (r *request) writeKey(w http.ResponseWriter, kv *kvoncev1.KeyValue) {
	setKeyHeaders(w, kv)
	if r.asJSON {
		writeJSON(w, kvjson.KeyValue(kv, true))
		return
	}
	writeRaw(w, kv.GetValue())
}

func writeRaw(w http.ResponseWriter, b []byte) { writeBytes(w, rawBytes, b) }

// writeBytes writes b as the response body. It ignores write errors, which mean that the client has
// disconnected.
func writeBytes(w http.ResponseWriter, contentType string, b []byte) {
	w.Header().Set("Content-Type", contentType)
	setNumber(w, "Content-Length", uint64(len(b)))
	_, _ = w.Write(b)
}

func setNumber(w http.ResponseWriter, header string, n uint64) {
	w.Header().Set(header, strconv.FormatUint(n, 10))
}

// read executes a read on this node, and sets headers with the revision, index and age of the state
// that was read.
func (a *api) read(w http.ResponseWriter, r *request, m *kvoncev1.Read) (*kvoncev1.Response, *problem.Details) {
	if r.invalid != nil {
		return nil, r.invalid
	}
	out, p := a.callRead(r, m)
	if p != nil {
		return nil, p
	}
	if out.GetCode() != kvoncev1.Code_OK {
		p := problemOf(out)
		p.Outcome = problem.NotApplied // a read has no effect
		return nil, p
	}
	read := out.GetRead()
	setNumber(w, "Kvonce-Revision", read.GetRevision())
	setNumber(w, "Kvonce-Index", out.GetIndex())
	if read.AgeMs != nil {
		setNumber(w, "Age", (read.GetAgeMs()+999)/1000)
		setNumber(w, "Kvonce-Age-Ms", read.GetAgeMs())
	}
	return out, nil
}

// listedRange returns the keys that satisfy all of the query's prefix, start and end.
func (r *request) listedRange() *kvoncev1.Range {
	prefix := parameter(r, "prefix", nil, parseText)
	start, end := parameter(r, "start", nil, parseText), parameter(r, "end", nil, parseText)
	if bytes.Compare(start, prefix) < 0 {
		start = prefix
	}
	if limit := kvoncev1.PrefixEnd(prefix); len(end) == 0 || (len(limit) > 0 && bytes.Compare(limit, end) < 0) {
		end = limit
	}
	return &kvoncev1.Range{Start: start, End: end,
		Limit: parameter(r, "limit", 0, parseUnsigned), KeysOnly: parameter(r, "keys_only", false, parseFlag)}
}

// list returns one page of keys, with the URL of the next page.
func (a *api) list(w http.ResponseWriter, r *request) *problem.Details {
	keyRange, reverse := r.listedRange(), parameter(r, "reverse", false, parseFlag)
	m := r.newRead()
	m.Kind = &kvoncev1.Read_Range{Range: keyRange}
	if reverse {
		m.Kind = &kvoncev1.Read_ReverseRange{ReverseRange: keyRange}
	}
	response, p := a.read(w, r, m)
	if p != nil {
		return p
	}
	out := response.GetRead()
	keys := make([]kvjson.ListedKey, len(out.GetKvs()))
	for i, kv := range out.GetKvs() {
		keys[i] = kvjson.NewListedKey(kv, !keyRange.KeysOnly)
	}
	page := kvjson.Object{"keys": keys, "revision": out.GetRevision()}
	if out.GetMore() {
		if last := string(out.GetKvs()[len(keys)-1].GetKey()); reverse {
			page["next"] = r.nextPageURL("end", last)
		} else {
			page["next"] = r.nextPageURL("start", last+"\x00")
		}
	}
	writeJSON(w, page)
	return nil
}
