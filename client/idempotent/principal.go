package idempotent

import (
	"slices"
	"strings"
	"unicode"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
)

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
