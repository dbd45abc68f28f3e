package sqldb

import (
	"errors"
	"regexp"
	"strings"

	"github.com/kvonce/kvonce/client/consume"
)

// CodeNotAllowed is the cluster's code for a missing permission.
const CodeNotAllowed consume.Code = "NOT_ALLOWED"

var errConnectionLost = errors.New("the connection to the database was lost")

// errorPatterns classifies a database's errors by their SQLSTATE, number or text, because the types
// of the errors belong to the drivers.
var errorPatterns = map[string]struct{ denied, misconfigured, transient *regexp.Regexp }{
	Postgres: {
		denied:        regexp.MustCompile(`SQLSTATE (28...|42501)`),
		misconfigured: regexp.MustCompile(`SQLSTATE (42...|3D000|3F000)`),
		// Connections, deadlocks and serialization, resources, shutdowns, lock timeouts, standbys.
		transient: regexp.MustCompile(`SQLSTATE (08...|40...|53...|57P0.|55P03|25006)`),
	},
	MySQL: {
		denied:        regexp.MustCompile(`Error (1044|1045|1142|1143|1227|1698)\b`),
		misconfigured: regexp.MustCompile(`Error (1046|1049|1054|1064|1146|1665)\b`),
		// Serialization, lock timeouts, deadlocks, Group Replication's conflicts; resources; shutdowns;
		// read-only replicas.
		transient: regexp.MustCompile(`Error (1020|1205|1213|3572|3101|1021|1040|1114|1053|1927|1290|1792|1836)\b`),
	},
	SQLite: {
		denied:        regexp.MustCompile(`readonly database|not authorized`),
		misconfigured: regexp.MustCompile(`no such (table|column)|has no column|syntax error|not a database`),
		transient:     regexp.MustCompile(`database (table )?is locked|disk is full|disk I/O error`),
	},
}

// ErrorText returns the text to match with errorPatterns. Not every driver prints the SQLSTATE.
func ErrorText(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return "SQLSTATE " + coded.SQLState()
	}
	return err.Error()
}

// IsTransient reports whether err is caused by the state of the database or by other transactions.
func (d DB) IsTransient(err error) bool {
	return errors.Is(err, errConnectionLost) || errorPatterns[d.Dialect].transient.MatchString(ErrorText(err))
}

var loginRejected = regexp.MustCompile(`SQLSTATE 28...|Error (1045|1698)\b`)

// IsLoginRejected reports an error that can pass, for example while a password is being rotated.
func IsLoginRejected(err error) bool { return loginRejected.MatchString(ErrorText(err)) }

// IsUnsupported reports whether PostgreSQL has rejected a statement as an unsupported feature.
func IsUnsupported(err error) bool { return strings.Contains(ErrorText(err), "SQLSTATE 0A000") }

// IsClosed reports whether the application has closed the pool. database/sql does not export that error.
func IsClosed(err error) bool { return strings.Contains(err.Error(), "sql: database is closed") }

// IsMissingSavepoint reports whether MySQL has lost a savepoint, because its transaction has ended.
func IsMissingSavepoint(err error) bool { return strings.Contains(err.Error(), "Error 1305") }

var readOnly = regexp.MustCompile(`SQLSTATE 25006|Error (1290|1792|1836)\b`)

// isReadOnly reports whether err comes from a server that accepts no writes, such as a standby.
func (d DB) isReadOnly(err error) bool {
	return d.Dialect != SQLite && readOnly.MatchString(ErrorText(err))
}

// classify returns the code for an error of one of the library's own statements.
func (d DB) classify(err error) consume.Code {
	switch patterns, text := errorPatterns[d.Dialect], ErrorText(err); {
	case patterns.denied.MatchString(text):
		return CodeNotAllowed
	case patterns.misconfigured.MatchString(text), IsClosed(err):
		return consume.CodeInvalidOption
	}
	return consume.CodeUnavailable
}

// Wrap wraps an error of one of the library's own statements. It returns nil for nil.
func (d DB) Wrap(err error) error {
	if err == nil {
		return nil
	}
	return &consume.Error{Op: d.Op, Code: d.classify(err), Outcome: consume.NotApplied,
		Message: poolerAdvice(err), Cause: err}
}

// poolerAdvice returns a remedy if a prepared statement is missing or already exists.
func poolerAdvice(err error) string {
	if text := ErrorText(err); text != "SQLSTATE 42P05" && text != "SQLSTATE 26000" {
		return ""
	}
	return "behind a connection pooler such as PgBouncer, turn off the driver's prepared statements; " +
		"for pgx, add default_query_exec_mode=exec to the connection string"
}
