package httponce

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
	"github.com/kvonce/kvonce/internal/wire/requestkey"
)

// A request has two message keys. New requests are stored under the current one, which is
// independent of routing. The legacy one includes the route pattern. Version 0.1.0 stored requests
// only under that key. By default, 0.2.0 to 0.10.0 did so too, and added a record under the current
// key that refers to it.

// maxPath is the longest path that a message key includes verbatim. Longer paths are hashed,
// because the length of message keys is limited.
const maxPath = 1024

// MessageKey returns the current message key of a request.
func (r *Request) MessageKey() string {
	if r.KeyFunc != nil {
		return customMessageKey(r.principal, r.Key)
	}
	path := idempotencykey.Path(r.HTTP)
	if len(path) > maxPath {
		sum := sha256.Sum256([]byte(path))
		path = hex.EncodeToString(sum[:])
	}
	return requestkey.Current(r.principal, r.HTTP.Method, path, r.Key)
}

// LegacyKey returns the legacy message key of a request.
func (r *Request) LegacyKey() string {
	return requestkey.Legacy(r.principal, r.HTTP.Method, cmp.Or(r.HTTP.Pattern, r.HTTP.URL.EscapedPath()), r.Key)
}

// LegacyMessage returns the legacy message key and fingerprint of a request.
func (r *Request) LegacyMessage(fingerprint []byte) consume.Message {
	query, body := r.HTTP.URL.RawQuery, r.Body
	if r.FingerprintFunc != nil {
		query, body = "", fingerprint
	}
	content := sha256.Sum256([]byte(requestkey.Join(r.HTTP.URL.EscapedPath(), query, string(body))))
	return consume.Message{Key: r.LegacyKey(), Fingerprint: content[:]}
}

// customMessageKey converts a key returned by KeyFunc to a message key. Where possible the key is
// used unchanged, so that an operator can look up a delivery by the ID that the provider assigned.
// All other message keys that this package builds end in a comma, so they cannot collide with an
// unchanged key.
func customMessageKey(principal, key string) string {
	if principal != "" || strings.HasSuffix(key, ",") {
		key = "key " + requestkey.Join(principal, key)
	}
	return FitKey(key)
}

// FitKey hashes a message key that exceeds the inbox's limit.
func FitKey(key string) string {
	if len(key) > inboxlimits.MessageKeyBytes {
		sum := sha256.Sum256([]byte(key))
		key = "sha256 " + requestkey.Join(hex.EncodeToString(sum[:]))
	}
	return key
}

// referencePrefix marks a stored result that holds a reference to the request's legacy key rather
// than a response.
const referencePrefix = "idempotent: see "

type legacyReference struct{ Key, Fingerprint []byte }

// DecodeReference returns the legacy message that a stored result refers to, if it refers to one.
func DecodeReference(result []byte) (consume.Message, bool) {
	text, ok := strings.CutPrefix(string(result), referencePrefix)
	var n legacyReference
	if !ok || json.Unmarshal([]byte(text), &n) != nil {
		return consume.Message{}, false
	}
	return consume.Message{Key: string(n.Key), Fingerprint: n.Fingerprint}, true
}
