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
	withCall    = startsWith(`WITH\b[^(]*\([^()]*\bFROM\s+([\w."]+)\s*\(`)
	copies      = startsWith(`COPY\b`)

	// from captures a function that takes the place of a table.
	from          = regexp.MustCompile(`(?i)\bFROM\b\s*(?:([\w."]+)\s*\x00)?`)
	textOrComment = regexp.MustCompile(`(?s)'[^']*'|--[^\n]*|/\*.*?\*/`)
	// quoted matches a value, a name in any dialect's quotes, or a comment.
	quoted = regexp.MustCompile(`(?s)'[^']*'|"[^"]*"|` + "`[^`]*`" + `|\[[^\]]*\]|--[^\n]*|/\*.*?\*/`)
	// dialectSpecific matches what can hide a quote in some dialects only: a backslash, MySQL's own
	// comments, a dollar quote, and a nested comment.
	dialectSpecific = regexp.MustCompile(`[\\#]|/\*M?!|\$[\w[:^ascii:]]*\$|/\*(?:[^*]|\*+[^*/])*/\*`)
	parenthesized   = regexp.MustCompile(`\([^()]*\)`)
	callOrWrite     = regexp.MustCompile("(?i)([\\w\"`]+)\\s*\\(|\\b(?:INTO|UPDATE|DELETE|SHARE)\\b|;\\s*\\S")
	// harmless has the keywords and the common functions that precede a parenthesis in a query.
	harmless = strings.Fields(`abs age all and any array array_agg as avg by cast coalesce concat count current_setting
		date date_trunc distinct else exists extract filter from gen_random_uuid generate_series greatest having in join
		json_agg json_build_object jsonb_array_elements least length lower max min nextval not now nullif on or over round
		row_number select string_agg sum then union unnest upper using when where`)
)

func endsTransaction(statement string) bool {
	return rollsBack.MatchString(statement) && !rollsBackTo.MatchString(statement)
}

// isWrite errs on the side of a read, because a query that waits needlessly can deadlock its handler.
// An unknown function counts only where a stored one is called: without a table, or in its place.
func isWrite(statement string) bool {
	if !selects.MatchString(statement) || modifies.MatchString(statement) {
		return true
	}
	statement = textOrComment.ReplaceAllString(statement, " ")
	if call := withCall.FindStringSubmatch(statement); call != nil && !isHarmless(call[1]) {
		return true
	}
	if !from.MatchString(statement) {
		return mayWrite(statement)
	}
	outline := topLevel(statement)
	if source := from.FindStringSubmatch(outline); source != nil {
		return source[1] != "" && !isHarmless(source[1])
	}
	// Only subqueries have tables. The outline of a union of parenthesized queries has no SELECT.
	return selects.MatchString(outline) && mayWrite(strings.ReplaceAll(outline, "\x00", "()"))
}

// topLevel replaces each parenthesized part with a NUL.
func topLevel(statement string) string {
	for parenthesized.MatchString(statement) {
		statement = parenthesized.ReplaceAllString(statement, "\x00")
	}
	return statement
}

func isHarmless(function string) bool { return slices.Contains(harmless, strings.ToLower(function)) }

// mayWrite errs on the side of a write, because any unknown function could make one. A row lock counts
// too, because a rollback would release it.
func mayWrite(statement string) bool {
	if !selects.MatchString(statement) {
		return true
	}
	matches := callOrWrite.FindAllStringSubmatch(withoutValues(statement), -1)
	return slices.ContainsFunc(matches, func(match []string) bool { return !isHarmless(match[1]) })
}

// withoutValues empties the quoted values, which some ORMs put into their statements. It changes
// nothing unless each apostrophe evidently starts or ends a value, because it could hide a call.
func withoutValues(statement string) string {
	if !strings.Contains(statement, "'") || dialectSpecific.MatchString(statement) {
		return statement
	}
	ambiguous := false
	emptied := quoted.ReplaceAllStringFunc(statement, func(part string) string {
		if strings.HasPrefix(part, "'") {
			return "''"
		}
		ambiguous = ambiguous || strings.Contains(part, "'")
		return part
	})
	if ambiguous {
		return statement
	}
	return emptied
}
