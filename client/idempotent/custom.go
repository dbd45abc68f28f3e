package idempotent

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/internal/wire/requestkey"
)

// serveWithKeyFunc deduplicates a request by the key that KeyFunc returns.
func (h *handler) serveWithKeyFunc(w http.ResponseWriter, r *http.Request) {
	body, ok := h.readBody(w, r)
	if !ok {
		return
	}
	var key string
	var err error
	inspect(r, body, func() { key, err = h.KeyFunc(r, body) })
	switch {
	case err != nil:
		h.writeProblem(w, r, invalid("cannot determine the request's key: %v", err))
	case idempotencykey.Unset(key):
		h.writeProblem(w, r, invalid("key %s looks like an unset variable; give each request a unique key", key))
	case key != "":
		h.serveOnce(w, r, key, body)
	case slices.Contains(h.Required, r.Method):
		h.writeProblem(w, r, problem.Details{Status: http.StatusBadRequest, Code: "IDEMPOTENCY_KEY_REQUIRED",
			Detail: "the request lacks the ID by which this service deduplicates it"})
	default:
		r.Body = newBody(body)
		h.next.ServeHTTP(w, r)
	}
}

// customMessageKey converts a key returned by KeyFunc to a message key. Where possible the key is
// used unchanged, so that an operator can look up a delivery by the ID that the provider assigned.
// All other message keys that this package builds end in a comma, so they cannot collide with an
// unchanged key.
func customMessageKey(principal, key string) string {
	if principal != "" || strings.HasSuffix(key, ",") {
		key = "key " + requestkey.Join(principal, key)
	}
	if len(key) > inboxlimits.MessageKeyBytes {
		sum := sha256.Sum256([]byte(key))
		key = "sha256 " + requestkey.Join(hex.EncodeToString(sum[:]))
	}
	return key
}

// statusOnly returns the stored form of a response without its body. A webhook provider reads only
// the status, and would treat a 410 as a failed delivery.
func (r *response) statusOnly() []byte {
	short := newResponse(discardWriter{})
	short.WriteHeader(cmp.Or(r.status, http.StatusOK))
	return short.record(0)
}
