// Package requestkey defines how the HTTP middleware records a request in the inbox: the format of
// its message key, and the error text of a refusal. The middleware writes them, and kvclient reads
// them. Both are stored in the cluster, so they must never change.
package requestkey

import (
	"fmt"
	"regexp"
	"strings"
)

// prefix distinguishes a current key from a legacy one.
const prefix = "request "

// Current returns the message key of a request, which is independent of routing.
func Current(principal, method, path, idempotencyKey string) string {
	return prefix + Join(principal, method, path, idempotencyKey)
}

// Legacy returns the message key that version 0.1.0 used, which includes the route pattern.
func Legacy(principal, method, route, idempotencyKey string) string {
	return Join(principal, method, route, idempotencyKey)
}

// Join concatenates parts, each with a length prefix, so that the boundaries between them are
// unambiguous.
func Join(parts ...string) string {
	var b strings.Builder
	for _, p := range parts {
		fmt.Fprintf(&b, "%d:%s,", len(p), p)
	}
	return b.String()
}

var format = regexp.MustCompile(`(?s)^(` + prefix + `)?\d+:.*,\d:(POST|PUT|PATCH|DELETE),\d+:.*,\d+:.+,$`)

// Matches reports whether a message key is the current or legacy key of a POST, PUT, PATCH or DELETE
// request. The keys of webhooks do not match.
func Matches(messageKey string) bool { return format.MatchString(messageKey) }

// Suffix returns the end of every message key that is built from the given Idempotency-Key.
func Suffix(idempotencyKey string) string { return "," + Join(idempotencyKey) }

// NotStored is the error text that Go's middleware records for a response that it does not store.
// Without a reason after it, the text means that the handler refused the request.
const NotStored = "response not stored"

// IsRefusal reports whether an attempt's error text describes a refusal, in the words of Go's
// middleware or the SDKs'.
func IsRefusal(errorText string) bool {
	return errorText == NotStored || strings.HasPrefix(errorText, "NotSent: ")
}
