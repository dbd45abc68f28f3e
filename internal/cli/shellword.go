package cli

import (
	"regexp"
	"strings"
	"unicode"
)

var plainShellWord = regexp.MustCompile(`^[\w./:@+-]+$`)

// ShellWord quotes s for a POSIX shell. It returns placeholder if s is not printable.
func ShellWord(s, placeholder string) string {
	switch {
	case plainShellWord.MatchString(s):
		return s
	case strings.ContainsFunc(s, func(r rune) bool { return r == unicode.ReplacementChar || !unicode.IsPrint(r) }):
		return placeholder
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
