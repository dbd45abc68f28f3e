package sqljoin

import (
	"regexp"
	"slices"
	"strings"
)

// Unknown stands for the text of a statement that may write.
const Unknown = "unknown"

type pattern struct{ *regexp.Regexp }

// startsWith ignores case and leading comments, such as those of sqlc.
func startsWith(words string) pattern {
	return pattern{regexp.MustCompile(`(?is)^(?:\s|--[^\n]*\n|/\*(?:[^*]|\*+[^*/])*\*+/)*(?:` + words + `)`)}
}

func (p pattern) matchesAny(statements []string) bool {
	return slices.ContainsFunc(statements, p.MatchString)
}

var (
	endsTransaction = startsWith(`(?:ROLLBACK|ABORT)(?:\s+(?:WORK|TRANSACTION))?(?:\s+AND\s+NO\s+CHAIN)?\s*(?:;|$)`)
	rollsBackTo     = startsWith(`ROLLBACK\b`)
	selects         = startsWith(`SELECT\b`)

	callOrWrite = regexp.MustCompile("(?i)([\\w\"`]+)\\s*\\(|\\b(?:INTO|UPDATE|SHARE)\\b|;\\s*\\S")
	// harmless has the keywords and the common functions that precede a parenthesis in a query.
	harmless = strings.Fields(`all and any array array_agg as avg by cast coalesce count else exists filter from
		having in join length lower max min not now nullif on or over select sum then union upper using when where`)
)

// mayWrite errs on the side of a write, because any unknown function could make one. A row lock counts
// too, because a rollback would release it.
func mayWrite(statement string) bool {
	return !selects.MatchString(statement) ||
		slices.ContainsFunc(callOrWrite.FindAllStringSubmatch(statement, -1), func(match []string) bool {
			return !slices.Contains(harmless, strings.ToLower(match[1]))
		})
}
