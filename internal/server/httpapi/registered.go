package httpapi

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A registered client identifies itself and its write in query parameters. A node rejects an unknown
// parameter, whereas it would ignore a misspelled header and run the write without deduplication.
// Only the secret is a header, because proxies log URLs.
const secretHeader = "Kvonce-Secret"

var (
	clientParameters = []string{"cluster_id", "client_id", "first_outstanding"}
	// sequenceParameters are the parameters that every write accepts.
	sequenceParameters = slices.Concat(clientParameters, []string{"sequence", "salt", "cancel"})
)

// sequenced returns the parameters of a write that also has the given ones.
func sequenced(parameters ...string) []string { return slices.Concat(parameters, sequenceParameters) }

var clientOperations = []operation{
	{http.MethodPost, "/v1/clients/register", []string{"ttl", "name", "ordered"}, (*api).register},
	{http.MethodPost, "/v1/clients/keepalive", clientParameters, (*api).keepAlive},
	{http.MethodPost, "/v1/clients/close", slices.Concat(clientParameters, []string{"unresolved"}), (*api).closeClient},
}

func (a *api) register(w http.ResponseWriter, r *request) *problem.Details {
	verifier := sha256.Sum256(r.secret())
	m := &kvoncev1.Register{Verifier: verifier[:], Name: parameter(r, "name", "", parseName),
		TtlMs: parameter(r, "ttl", 0, parseMilliseconds), Ordered: parameter(r, "ordered", false, parseFlag)}
	out, p := a.callRegistry(w, r, nil, &kvoncev1.Request{Kind: &kvoncev1.Request_Register{Register: m}})
	if p != nil {
		return p
	}
	c := out.GetRegistered()
	writeJSON(w, kvjson.Object{"cluster_id": hex.EncodeToString(c.GetIncarnation()),
		"client_id": strconv.FormatUint(c.GetClientId(), 10), // a string, because JSON parsers round large numbers
		"ttl_ms":    c.GetTtlMs(), "window": c.GetWindow(), "ordered": c.GetOrdered()})
	return nil
}

func (a *api) keepAlive(w http.ResponseWriter, r *request) *problem.Details {
	hello, progress := r.client()
	keepalive := &kvoncev1.Request{Kind: &kvoncev1.Request_Touch{Touch: &kvoncev1.Touch{Progress: progress}}}
	_, p := a.callRegistry(w, r, hello, keepalive)
	if p == nil {
		writeJSON(w, kvjson.Object{})
	}
	return p
}

func (a *api) closeClient(w http.ResponseWriter, r *request) *problem.Details {
	hello, progress := r.client()
	m := &kvoncev1.Close{FirstOutstanding: progress.GetFirstOutstanding(), Unresolved: parameter(r, "unresolved", false, parseFlag)}
	_, p := a.callRegistry(w, r, hello, &kvoncev1.Request{Kind: &kvoncev1.Request_Close{Close: m}})
	if p == nil {
		writeJSON(w, kvjson.Object{})
	}
	return p
}

// callRegistry executes a request that is about the registration itself.
func (a *api) callRegistry(
	w http.ResponseWriter, r *request, h *kvoncev1.Hello, m *kvoncev1.Request,
) (*kvoncev1.Response, *problem.Details) {
	if r.hasBody() {
		return nil, badRequest("%s takes no request body; pass its parameters in the query", r.operation.path)
	}
	out, p := a.callRegistered(w, r, h, m)
	if p == nil && out.GetCode() != kvoncev1.Code_OK {
		p = problemOf(out)
	}
	return out, p
}

// sendSequenced executes or cancels a registered client's write. The command must depend only on
// the request, in every version, because the registry matches a retry by the command's fingerprint.
func (a *api) sendSequenced(w http.ResponseWriter, r *request, c *kvoncev1.Command) (*kvoncev1.Response, *problem.Details) {
	hello, progress := r.client()
	sequence, salt := requiredParameter(r, "sequence", parseUnsigned), requiredParameter(r, "salt", parseHex(8, 16))
	m := &kvoncev1.Request{Kind: &kvoncev1.Request_Write{
		Write: &kvoncev1.Write{Sequence: sequence, Progress: progress, Salt: salt, Command: c}}}
	if parameter(r, "cancel", false, parseFlag) {
		m.Kind = &kvoncev1.Request_Cancel{Cancel: &kvoncev1.Cancel{Sequence: sequence, Progress: progress, Salt: salt, Command: c}}
	}
	out, p := a.callRegistered(w, r, hello, m)
	// The header marks the responses that resolve the sequence number. The outcome alone cannot,
	// because a node reports its rejection of an invalid parameter as "not_applied".
	if out.GetIndex() > 0 && out.GetOutcome() != kvoncev1.Outcome_REFUSED {
		setNumber(w, "Kvonce-Index", out.GetIndex())
	}
	return out, p
}

// callRegistered submits a request unless one of its parameters or headers was invalid.
func (a *api) callRegistered(
	w http.ResponseWriter, r *request, h *kvoncev1.Hello, m *kvoncev1.Request,
) (*kvoncev1.Response, *problem.Details) {
	if len(r.Header.Values("Idempotency-Key")) > 0 {
		return nil, badRequest("a registered client's request cannot have an Idempotency-Key; send one or the other")
	}
	if r.invalid != nil {
		return nil, r.invalid
	}
	out := r.reserveForWrite(a.node.CallRegistered(r.Context(), h, m))
	r.recorded = true
	if out.GetReplayed() {
		w.Header().Set("Idempotent-Replayed", "true")
	}
	return out, nil
}

// namesClient reports whether the request has any field of a registered client. It also works for a
// request that was rejected before its query was parsed.
func (r *request) namesClient() bool {
	query := r.query
	if query == nil {
		query = r.URL.Query()
	}
	return len(r.Header.Values(secretHeader)) > 0 || slices.ContainsFunc(sequenceParameters, query.Has)
}

// client parses the fields that identify a registered client and report its progress.
func (r *request) client() (*kvoncev1.Hello, *kvoncev1.Progress) {
	hello := &kvoncev1.Hello{Incarnation: requiredParameter(r, "cluster_id", parseHex(16, 16)),
		ClientId: requiredParameter(r, "client_id", parseClientID), Secret: r.secret()}
	return hello, &kvoncev1.Progress{FirstOutstanding: requiredParameter(r, "first_outstanding", parseUnsigned)}
}

// secret parses the client's secret. Its error never quotes the header.
func (r *request) secret() []byte {
	secret, err := parseHex(16, 16)(r.Header.Get(secretHeader))
	if (err != nil || len(r.Header.Values(secretHeader)) != 1) && r.invalid == nil {
		r.invalid = badRequest("a registered client must send one %s header with 32 hexadecimal digits", secretHeader)
	}
	return secret
}

// parseHex returns a parser for a byte string with a bounded length.
func parseHex(minBytes, maxBytes int) func(string) ([]byte, error) {
	return func(s string) ([]byte, error) {
		b, err := hex.DecodeString(s)
		switch {
		case err == nil && len(b) >= minBytes && len(b) <= maxBytes:
			return b, nil
		case minBytes == maxBytes:
			return nil, fmt.Errorf("must be %d hexadecimal digits", 2*minBytes)
		}
		return nil, fmt.Errorf("must be %d to %d bytes, as pairs of hexadecimal digits", minBytes, maxBytes)
	}
}

func parseClientID(s string) (uint64, error) {
	id, err := strconv.ParseUint(s, 10, 64)
	if id == 0 {
		err = strconv.ErrRange
	}
	return id, mustBe(s, "the client_id of a registration", err)
}

func parseName(s string) (string, error) {
	if !utf8.ValidString(s) {
		return "", errors.New("must be UTF-8")
	}
	return s, nil
}
