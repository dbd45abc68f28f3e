package httponce

import (
	"slices"
	"strings"
	"unicode"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
)

// identifyCaller sets the principal, or responds with an error and returns false.
func (r *Request) identifyCaller() bool {
	r.inspect(func() { r.principal = r.Principal(r.HTTP) })
	placeholder, only := placeholderIn(r.principal)
	if only {
		r.Warn("Principal returned the placeholder %q, which does not identify a caller; "+
			"authenticate before this middleware, and reject anonymous requests there", placeholder)
		r.WriteRefused(Internal("the service could not identify the caller"))
	} else if placeholder != "" {
		r.WarnOnce("a principal contains the placeholder %q; check that the rest identifies the caller", placeholder)
	}
	return !only
}

// placeholderIn returns the part of a principal that looks like an unset variable, or "", and
// whether there is nothing else. Names and addresses may contain such a word, so beside other text
// it counts only as a whole field, as in "user:<nil>". The SDKs apply the same rule.
func placeholderIn(principal string) (placeholder string, only bool) {
	words := strings.FieldsFunc(principal, func(c rune) bool {
		return c <= unicode.MaxASCII && !unicode.IsLetter(c) && !unicode.IsDigit(c)
	})
	only = len(words) > 0 && !slices.ContainsFunc(words, func(word string) bool { return !idempotencykey.Unset(word) })
	parts := strings.FieldsFunc(principal, func(c rune) bool { return strings.ContainsRune(":/|", c) })
	if only {
		parts = append(parts, words...)
	}
	if i := slices.IndexFunc(parts, idempotencykey.Unset); i >= 0 {
		return parts[i], only
	}
	return "", false
}
