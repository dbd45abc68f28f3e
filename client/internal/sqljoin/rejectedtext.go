package sqljoin

import (
	"regexp"
	"slices"
	"strings"

	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// The guesses in this file only fail an attempt. Unlike those in text.go, they never decide when a
// statement runs or what a rollback undoes.

var (
	writesNothing = startsWith(`(?:SET|SHOW|BEGIN|START|COMMIT|ROLLBACK|SAVEPOINT|RELEASE|` +
		`VALUES|TABLE|EXPLAIN|DESCRIBE|PRAGMA)\b`)
	readsTable = regexp.MustCompile(`(?i)\b(?:FROM|JOIN)\s+[\w.]+(?:\s*(?:$|[,)])|\s+\w)`)
	// builtinCall adds to the list in text.go, which is frozen with the rules that use it.
	builtinCall  = regexp.MustCompile(`(?i)\b(?:jsonb?_\w+|\w+_timestamp|uuid|set_config|decimal|numeric|varchar)\s*\(`)
	runsBlock    = startsWith(`DO\b`)
	dollarQuoted = regexp.MustCompile(`(?s)\$(?:[A-Za-z_]\w*)?\$.*?\$(?:[A-Za-z_]\w*)?\$`)

	standardQuotes = regexp.MustCompile(`(?is)\bE'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/`)
	mysqlQuotes    = regexp.MustCompile(`(?s)'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|` + "`[^`]*`" +
		`|(?:--\s|#)[^\n]*|/\*.*?\*/`)
	isComment = regexp.MustCompile(`^[-#/]`)
)

// sessionLocks matches the calls that take one, in each dialect that has them.
var sessionLocks = map[string]*regexp.Regexp{
	sqldb.Postgres: regexp.MustCompile(`(?i)\bpg_(?:try_)?advisory_lock(?:_shared)?\s*\(`),
	sqldb.MySQL:    regexp.MustCompile(`(?i)\bGET_LOCK\s*\(`),
}

// codeOf removes the comments of a text, and replaces each quoted value or name with a plain word.
func codeOf(dialect, text string) string {
	quotes := standardQuotes
	if dialect == sqldb.MySQL {
		quotes = mysqlQuotes
	}
	text = quotes.ReplaceAllStringFunc(text, func(part string) string {
		if isComment.MatchString(part) {
			return " "
		}
		return " quoted"
	})
	if dialect != sqldb.Postgres || runsBlock.MatchString(text) {
		return text
	}
	return dollarQuoted.ReplaceAllString(text, " quoted")
}

// evidentlyWrites errs on the side of a read, because a wrong guess fails a correct program.
func evidentlyWrites(dialect string, text []string) bool {
	return slices.ContainsFunc(text, func(statements string) bool {
		return slices.ContainsFunc(strings.Split(codeOf(dialect, statements), ";"), codeWrites)
	})
}

func codeWrites(code string) bool {
	switch {
	case strings.TrimSpace(code) == "" || writesNothing.MatchString(code):
		return false
	case !selects.MatchString(code) || modifies.MatchString(code):
		return true
	case readsTable.MatchString(code):
		return false
	}
	return isWrite(builtinCall.ReplaceAllString(code, "unnest(")) // It may call a stored function.
}

func takesSessionLock(dialect string, text []string) bool {
	call, hasLocks := sessionLocks[dialect]
	return hasLocks && slices.ContainsFunc(text, func(statement string) bool {
		if !strings.Contains(strings.ToLower(statement), "_lock") { // This is much faster than the patterns.
			return false
		}
		return call.MatchString(codeOf(dialect, statement))
	})
}
