package sqlinbox

import (
	"errors"
	"fmt"
	"regexp"
	"slices"

	"github.com/kvonce/kvonce/client/consume"
)

const op = "sql inbox"

// These are the cluster's codes, so the errors match the sentinel errors of package client.
const (
	codeConflict        consume.Code = "CONFLICT"
	codeStale           consume.Code = "STALE"
	codeDead            consume.Code = "DEAD"
	codeUncertain       consume.Code = "UNCERTAIN"
	codeNotAllowed      consume.Code = "NOT_ALLOWED"
	codeInvalidArgument consume.Code = "INVALID_ARGUMENT"
	codeResultTooLarge  consume.Code = "RESULT_TOO_LARGE"
)

var errConnectionLost = errors.New("the connection to the database was lost")

// errorPatterns classifies a database's errors by their SQLSTATE, number or text, because the types
// of the errors belong to the drivers.
var errorPatterns = map[Dialect]struct{ denied, misconfigured, transient *regexp.Regexp }{
	Postgres: {
		denied:        regexp.MustCompile(`SQLSTATE (28...|42501)`),
		misconfigured: regexp.MustCompile(`SQLSTATE (42...|3D000|3F000)`),
		// Connections, deadlocks and serialization, resources, shutdowns, lock timeouts, standbys.
		transient: regexp.MustCompile(`SQLSTATE (08...|40...|53...|57P0.|55P03|25006)`),
	},
	MySQL: {
		denied:        regexp.MustCompile(`Error (1044|1045|1142|1143|1227|1698)\b`),
		misconfigured: regexp.MustCompile(`Error (1046|1049|1054|1064|1146|1665)\b`),
		// Serialization, lock timeouts, deadlocks; resources; shutdowns; read-only replicas.
		transient: regexp.MustCompile(`Error (1020|1205|1213|3572|1021|1040|1114|1053|1927|1290|1836)\b`),
	},
	SQLite: {
		denied:        regexp.MustCompile(`readonly database|not authorized`),
		misconfigured: regexp.MustCompile(`no such (table|column)|has no column|syntax error|not a database`),
		transient:     regexp.MustCompile(`database (table )?is locked|disk is full|disk I/O error`),
	},
}

// errorText returns the text to match with errorPatterns. Not every driver prints the SQLSTATE.
func errorText(err error) string {
	var coded interface{ SQLState() string }
	if errors.As(err, &coded) {
		return "SQLSTATE " + coded.SQLState()
	}
	return err.Error()
}

// isTransient reports whether err is caused by the state of the database or by other transactions.
func (c *config) isTransient(err error) bool {
	return errors.Is(err, errConnectionLost) || errorPatterns[c.dialect].transient.MatchString(errorText(err))
}

var readOnly = regexp.MustCompile(`SQLSTATE 25006|Error (1290|1792|1836)\b`)

// isReadOnly reports whether err comes from a server that accepts no writes, such as a standby.
func (c *config) isReadOnly(err error) bool {
	return c.dialect != SQLite && readOnly.MatchString(errorText(err))
}

// classify returns the code for an error of one of the inbox's own statements.
func (c *config) classify(err error) consume.Code {
	switch patterns, text := errorPatterns[c.dialect], errorText(err); {
	case patterns.denied.MatchString(text):
		return codeNotAllowed
	case patterns.misconfigured.MatchString(text), text == "sql: database is closed":
		return consume.CodeInvalidOption
	}
	return consume.CodeUnavailable
}

// databaseError wraps an error of one of the inbox's own statements. It returns nil for nil.
func (c *config) databaseError(err error) error {
	if err == nil {
		return nil
	}
	return &consume.Error{Op: op, Code: c.classify(err), Outcome: consume.NotApplied,
		Message: poolerAdvice(err), Cause: err}
}

// poolerAdvice returns a remedy if a prepared statement is missing or already exists.
func poolerAdvice(err error) string {
	if text := errorText(err); text != "SQLSTATE 42P05" && text != "SQLSTATE 26000" {
		return ""
	}
	return "behind a connection pooler such as PgBouncer, turn off the driver's prepared statements; " +
		"for pgx, add default_query_exec_mode=exec to the connection string"
}

func failure(code consume.Code, format string, args ...any) *consume.Error {
	return &consume.Error{Op: op, Code: code, Outcome: consume.NotApplied, Message: fmt.Sprintf(format, args...)}
}

func misconfigured(format string, args ...any) error {
	return failure(consume.CodeInvalidOption, format, args...)
}

func handlerFailed(cause error) *consume.Error {
	return &consume.Error{Op: op, Code: consume.CodeHandlerFailed, Outcome: consume.NotApplied, Cause: mask(cause)}
}

// verdicts tell a caller what to do with its message. In a handler's error, they describe another
// one.
var verdicts = []error{consume.ErrStale, consume.ErrConflict, consume.ErrDead, consume.ErrUncertain,
	consume.ErrAnswerGone, consume.ErrStopped, consume.ErrPaused}

// maskedError matches everything that a handler's error matches, except for the verdicts.
type maskedError struct{ error }

func (e maskedError) Is(target error) bool {
	return !slices.Contains(verdicts, target) && errors.Is(e.error, target)
}
func (e maskedError) As(target any) bool { return errors.As(e.error, target) }

func mask(err error) error {
	if slices.ContainsFunc(verdicts, func(verdict error) bool { return errors.Is(err, verdict) }) {
		return maskedError{err}
	}
	return err
}

// outermost returns the error that this package created. Those inside it are a handler's.
func outermost(err error) *consume.Error {
	if e, ok := errors.AsType[*consume.Error](err); ok {
		return e
	}
	return &consume.Error{}
}

func codeOf(err error) consume.Code { return outermost(err).Code }
