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
	controlsSession = startsWith(`(?:SET|SHOW|BEGIN|START|COMMIT|ROLLBACK|SAVEPOINT|RELEASE)\b`)
	inspects        = startsWith(`(?:VALUES|TABLE|EXPLAIN|DESCRIBE|PRAGMA)\b`)
	jsonFunction    = regexp.MustCompile(`(?i)\bjsonb?_\w+\s*\(`)
	laterWrite      = regexp.MustCompile(`(?i);\s*(?:INSERT|UPDATE|DELETE|MERGE|REPLACE|CALL)\s`)
	runsBlock       = startsWith(`DO\b`)
	dollarQuoted    = regexp.MustCompile(`(?s)\$(?:[A-Za-z_]\w*)?\$.*?\$(?:[A-Za-z_]\w*)?\$`)
)

// sessionLocks has each dialect's functions, and the quotes and comments in which they are only text.
var sessionLocks = map[string]struct{ call, inert *regexp.Regexp }{
	sqldb.Postgres: {
		call:  regexp.MustCompile(`(?i)\bpg_(?:try_)?advisory_lock(?:_shared)?\s*\(`),
		inert: regexp.MustCompile(`(?is)\bE'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/`),
	},
	sqldb.MySQL: {
		call: regexp.MustCompile(`(?i)\bGET_LOCK\s*\(`),
		inert: regexp.MustCompile(`(?s)'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|` + "`[^`]*`" +
			`|(?:--\s|#)[^\n]*|/\*.*?\*/`),
	},
}

// evidentlyWrites errs on the side of a read, because a wrong guess fails a correct program.
func evidentlyWrites(statement string) bool {
	statement = textOrComment.ReplaceAllString(withoutValues(statement), " ")
	if laterWrite.MatchString(statement) {
		return true
	}
	if controlsSession.MatchString(statement) || inspects.MatchString(statement) {
		return false
	}
	// isWrite knows only some of the built-in JSON functions, and its rules are frozen.
	return isWrite(jsonFunction.ReplaceAllString(statement, "unnest("))
}

func takesSessionLock(dialect string, text []string) bool {
	patterns, hasLocks := sessionLocks[dialect]
	return hasLocks && slices.ContainsFunc(text, func(statement string) bool {
		if !strings.Contains(strings.ToLower(statement), "_lock") { // This is much faster than the patterns.
			return false
		}
		statement = patterns.inert.ReplaceAllString(statement, " ")
		if !runsBlock.MatchString(statement) {
			statement = dollarQuoted.ReplaceAllString(statement, " ")
		}
		return patterns.call.MatchString(statement)
	})
}
