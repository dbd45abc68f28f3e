// Package keycheck recognizes keys that unrelated messages or requests would share.
package keycheck

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// unset lists the strings that programming languages print for a variable without a value. If these
// strings were accepted as keys, unrelated requests would look like duplicates.
var unset = []string{"undefined", "null", "NaN", "None", "nil", "<nil>"}

// Unset reports whether key looks like an unset variable, such as "undefined" or "null".
func Unset(key string) bool { return slices.Contains(unset, key) }

// formattedNil ends what fmt prints for a nil argument of %s or %d, which is never part of a real key.
const formattedNil = "(<nil>)"

// roundedNumber matches a floating-point number of 10^16 or more, as the supported languages print it.
// It is too large to hold every integer. It has one digit before its point, unlike the timestamp that
// starts a message ID of Postfix.
var roundedNumber = regexp.MustCompile(`(^|\D)\d\.\d{8,17}(e\+|E)(1[6-9]|[2-9]\d)\b`)

// Problem returns why a message's key or entity cannot identify it, or "" if both can. The SDKs apply
// the same rules.
func Problem(key, entity string) string {
	if problem := problemOf("key", key); problem != "" {
		return problem
	}
	return problemOf("entity", entity)
}

func problemOf(field, value string) string {
	switch {
	case hasOnlyPlaceholders(value) || strings.Contains(value, formattedNil):
		return fmt.Sprintf("the %s %q looks like a missing field, which other messages would share; "+
			"reject a message without that field, or escape the value if it is real", field, value)
	case strings.Contains(value, ".") && roundedNumber.MatchString(value):
		return fmt.Sprintf("the %s contains a rounded number, which other messages would share; "+
			"decode the ID as an integer or a string", field)
	}
	return ""
}

// placeholderWords are the strings of unset without punctuation, and JavaScript's text for an object.
var placeholderWords = []string{"undefined", "null", "NaN", "None", "nil", "object Object"}

// hasOnlyPlaceholders reports whether a key is made of such words and punctuation, as in "None:None".
// A regular expression would be several times as slow, and this runs for every message.
func hasOnlyPlaceholders(key string) bool {
	rest := strings.TrimLeftFunc(key, isPunctuation)
	for {
		i := slices.IndexFunc(placeholderWords, func(word string) bool { return strings.HasPrefix(rest, word) })
		if i < 0 {
			return false
		}
		rest = strings.TrimLeftFunc(rest[len(placeholderWords[i]):], isPunctuation)
		if rest == "" {
			return true
		}
	}
}

func isPunctuation(c rune) bool {
	return ' ' <= c && c <= '~' && !unicode.IsLetter(c) && !unicode.IsDigit(c)
}
