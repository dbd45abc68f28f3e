// Package idempotencykey parses the Idempotency-Key header and fingerprints the requests that
// carry it (draft-ietf-httpapi-idempotency-key-header).
package idempotencykey

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/keycheck"
)

// MaxBytes is the maximum length of a key.
const MaxBytes = 255

// Error details shared by the HTTP API and the middleware.
const (
	Reused = "this Idempotency-Key was used for a different request, which may have been applied; " +
		"check its outcome before you send this one with a new key"
	ResponseGone = "the request was already applied, but its response is no longer stored"
)

// The IETF draft specifies the header value as a quoted string (RFC 8941). Many clients omit the
// quotes, and both forms denote the same key.
var (
	quoted  = regexp.MustCompile(`^"((?:[ !#-\[\]-~]|\\["\\])*)"$`)
	bare    = regexp.MustCompile(`^[!#-\[\]-~]+$`)
	unquote = strings.NewReplacer(`\\`, `\`, `\"`, `"`)
)

// Parse returns the Idempotency-Key of a request, or "" if the header is absent.
func Parse(h http.Header) (string, error) {
	values := h.Values("Idempotency-Key")
	if len(values) == 0 {
		return "", nil
	}
	text := values[0]
	if m := quoted.FindStringSubmatch(text); m != nil {
		text = unquote.Replace(m[1])
	} else if !bare.MatchString(text) {
		text = ""
	}
	if len(values) > 1 || text == "" || len(text) > MaxBytes {
		return "", fmt.Errorf(`Idempotency-Key must appear once, with 1 to %d ASCII characters; `+
			`quote a key that contains spaces, as in "order 9527"`, MaxBytes)
	}
	if keycheck.Unset(text) {
		return "", fmt.Errorf("Idempotency-Key %s looks like an unset variable; give each request a unique key", text)
	}
	return text, nil
}
