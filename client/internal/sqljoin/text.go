package sqljoin

import (
	"regexp"
	"slices"
	"strings"
)

// Unknown stands for the text of a statement that may write.
const Unknown = "unknown"

// startsWith ignores case and leading comments, such as those of sqlc.
func startsWith(words string) *regexp.Regexp {
	return regexp.MustCompile(`(?is)^(?:\s|--[^\n]*\n|/\*(?:[^*]|\*+[^*/])*\*+/)*(?:` + words + `)`)
}

var (
	rollsBack   = startsWith(`(?:ROLLBACK|ABORT)\b`)
	rollsBackTo = startsWith(`ROLLBACK\s+(?:\w+\s+){0,2}TO\b`)
	selects     = startsWith(`[\s(]*(?:SELECT|WITH)\b`)
	modifies    = startsWith(`WITH\b.*\b(?:INSERT\s+INTO|UPDATE\s.*\bSET|DELETE\s+FROM|MERGE\s+INTO)\b`)
	copies      = startsWith(`COPY\b`)

	from        = regexp.MustCompile(`(?i)\bFROM\b\s*(?:([\w."]+)\s*\()?`) // captures a function
	callOrWrite = regexp.MustCompile("(?i)([\\w\"`]+)\\s*\\(|\\b(?:INTO|UPDATE|DELETE|SHARE)\\b|;\\s*\\S")
	// harmless has the keywords and the common functions that precede a parenthesis in a query.
	harmless = strings.Fields(`abs all and any array array_agg as avg by cast coalesce concat count date date_trunc
		distinct else exists extract filter from generate_series greatest having in join json_agg json_build_object least
		length lower max min not now nullif on or over round row_number select string_agg sum then union unnest upper
		using when where`)
)

func endsTransaction(statement string) bool {
	return rollsBack.MatchString(statement) && !rollsBackTo.MatchString(statement)
}

func takesSessionLock(statement string) bool {
	return strings.Contains(statement, "advisory_lock(") || strings.Contains(statement, "GET_LOCK(") ||
		strings.Contains(statement, "get_lock(")
}

// isWrite errs on the side of a read, because a query that waits needlessly can deadlock its handler.
// An unknown function counts only where a stored one is called: without a table, or in its place.
func isWrite(statement string) bool {
	if !selects.MatchString(statement) || modifies.MatchString(statement) {
		return true
	}
	source := from.FindStringSubmatch(statement)
	return source == nil && mayWrite(statement) || source != nil && source[1] != "" && !isHarmless(source[1])
}

func isHarmless(function string) bool { return slices.Contains(harmless, strings.ToLower(function)) }

// mayWrite errs on the side of a write, because any unknown function could make one. A row lock counts
// too, because a rollback would release it.
func mayWrite(statement string) bool {
	return !selects.MatchString(statement) ||
		slices.ContainsFunc(callOrWrite.FindAllStringSubmatch(statement, -1), func(match []string) bool {
			return !isHarmless(match[1])
		})
}
