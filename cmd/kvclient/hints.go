package main

import (
	"iter"
	"strings"
)

// The functions in this file explain why a command found nothing.

// ifEmpty returns the same items, and calls explain if there is neither an item nor an error.
func ifEmpty[T any](all iter.Seq2[T, error], explain func()) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		empty := true
		for x, err := range all {
			if empty = false; !yield(x, err) {
				return
			}
		}
		if empty {
			explain()
		}
	}
}

// hintIfPattern explains a key or prefix that looks like a glob pattern.
func (a *app) hintIfPattern(key string) {
	if strings.Contains(key, "*") {
		a.hint("* is not a wildcard, so %s is matched literally; a prefix needs no *", quoted(key))
	}
}
