package sqldb

import (
	"context"
	"errors"
	"regexp"
)

const (
	createdOnWorker = "cannot create the tables on a Citus worker node, because the other nodes would not share them; " +
		"connect to the coordinator"
	foundOnWorker = "the tables are local to this Citus worker node, so programs that connect to other nodes " +
		"can repeat messages or miss events; move the rows to the coordinator's tables, and connect there"
)

// AskCitus returns the result of a statement that reads Citus's metadata, or false without Citus.
func (d DB) AskCitus(ctx context.Context, t Tables, name string) (result bool, err error) {
	var citus bool
	if d.Dialect == Postgres {
		err = d.check(ctx, "cannot check for Citus", t.Statements["has_citus"], &citus)
	}
	if citus {
		err = d.check(ctx, "cannot read Citus's metadata", t.Statements[name], &result)
	}
	return result, err
}

// These errors have no SQLSTATE of their own, and Citus does not translate them. A connection that
// breaks is not among them, because its message can be the cause, as by exceeding a timeout.
const nodeDownText = `(connection to the remote node \S+:\d+ failed|could not establish any connections to the node|` +
	`failure on connection marked as essential)`

var (
	nodeDown        = regexp.MustCompile(nodeDownText)
	printedNodeDown = regexp.MustCompile(`(ERROR|pq): ` + nodeDownText) // A handler may wrap an error with %v.
	nodeDownState   = regexp.MustCompile(`^(08|XX)`)                    // Other errors can quote a message's data.
	brokenLink      = regexp.MustCompile(`remote node \S+:\d+ failed.*(not open|closed|terminating)`)
)

// IsNodeDown reports whether Citus cannot reach one of its nodes. Other transactions may still succeed.
func IsNodeDown(err error) bool {
	var coded interface {
		error
		SQLState() string
	}
	if !errors.As(err, &coded) {
		return printedNodeDown.MatchString(err.Error()) && !brokenLink.MatchString(err.Error())
	}
	text := coded.Error()
	return nodeDownState.MatchString(coded.SQLState()) && nodeDown.MatchString(text) && !brokenLink.MatchString(text)
}
