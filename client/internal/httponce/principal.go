package httponce

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/kvonce/kvonce/internal/wire/keycheck"
)

// Anonymous declares that an endpoint is public. Message keys have the empty principal in its place.
// The SDKs use the same value.
const Anonymous = "\x00anonymous"

// identifyCaller sets the principal, or responds with an error and returns false.
func (r *Request) identifyCaller() bool {
	r.inspect(func() { r.principal = r.Principal(r.HTTP) })
	switch placeholder, only := placeholderIn(r.principal); {
	case r.principal == Anonymous:
		r.principal = ""
	case r.principal == "":
		r.rejectCaller("an empty string")
		return false
	case only:
		r.rejectCaller(fmt.Sprintf("the placeholder %q", placeholder))
		return false
	case placeholder != "":
		r.WarnOnce("a principal contains the placeholder %q; check that the rest identifies the caller", placeholder)
	}
	return true
}

// IsWebhook reports whether an identified request has a custom key and the principal [Anonymous].
func (r *Request) IsWebhook() bool { return r.KeyFunc != nil && r.principal == "" }

// rejectCaller responds to a request whose principal would let callers see each other's responses.
func (r *Request) rejectCaller(principal string) {
	r.Warn("Principal returned %s, which does not identify a caller; authenticate before this middleware, "+
		"and reject anonymous requests there, or return %s.Anonymous for a public endpoint or a webhook",
		principal, r.Package)
	r.WriteRefused(Internal("the service could not identify the caller"))
}

// placeholderIn returns the part of a principal that looks like an unset variable, or "", and
// whether there is nothing else. Names and addresses may contain such a word, so beside other text
// it counts only as a whole field, as in "user:<nil>". The SDKs apply the same rule.
//
// It is not the rule of [keycheck.Problem], which ignores a placeholder next to real text.
func placeholderIn(principal string) (placeholder string, only bool) {
	words := strings.FieldsFunc(principal, func(c rune) bool {
		return c <= unicode.MaxASCII && !unicode.IsLetter(c) && !unicode.IsDigit(c)
	})
	only = len(words) > 0 && !slices.ContainsFunc(words, func(word string) bool { return !keycheck.Unset(word) })
	parts := strings.FieldsFunc(principal, func(c rune) bool { return strings.ContainsRune(":/|", c) })
	if only {
		parts = append(parts, words...)
	}
	if i := slices.IndexFunc(parts, keycheck.Unset); i >= 0 {
		return parts[i], only
	}
	return "", false
}
