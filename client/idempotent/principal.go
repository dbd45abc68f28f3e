package idempotent

import (
	"slices"
	"strings"
	"unicode"

	"github.com/kvonce/kvonce/internal/wire/idempotencykey"
)

// placeholderIn returns the part of a principal that looks like an unset variable, or "". Names
// and addresses may contain such a word, so it counts only as a whole field, as in "user:<nil>", or
// if there is nothing else, as in "null-null". The SDKs apply the same rule.
func placeholderIn(principal string) string {
	fields := strings.FieldsFunc(principal, func(c rune) bool { return strings.ContainsRune(":/|", c) })
	if i := slices.IndexFunc(fields, idempotencykey.Unset); i >= 0 {
		return fields[i]
	}
	words := strings.FieldsFunc(principal, func(c rune) bool {
		return c <= unicode.MaxASCII && !unicode.IsLetter(c) && !unicode.IsDigit(c)
	})
	if len(words) == 0 || slices.ContainsFunc(words, func(word string) bool { return !idempotencykey.Unset(word) }) {
		return ""
	}
	return words[0]
}
