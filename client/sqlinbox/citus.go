package sqlinbox

import (
	"context"
	"fmt"
	"strings"
)

// detectCitus also runs before each cleanup, because the tables can be distributed while workers run.
func (x *Inbox) detectCitus(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cleanupInterval)
	defer cancel()
	distributed, err := x.db.AskCitus(ctx, x.schema(), "is_distributed")
	if err == nil {
		x.distributed.Store(distributed)
	}
	return err
}

// warnIfLocalToCoordinator rejects nothing, because a handler that changes only local tables is safe.
func (x *Inbox) warnIfLocalToCoordinator(ctx context.Context) {
	if local, _ := x.db.AskCitus(ctx, x.schema(), "local_to_coordinator"); local {
		x.logger.Warn("Citus can commit a change to a distributed table without the key, and so repeat it, "+
			"because the inbox's tables are local; distribute them (docs/sql/growth.md)", "consumer", x.consumer)
	}
}

// variant returns the name of the statement that suits the tables.
func (s session) variant(name string) string {
	if s.citus {
		return name + "_citus"
	}
	return name
}

// execOnCitus runs a statement that other databases do not need.
func (s session) execOnCitus(name string) (err error) {
	if s.citus {
		_, err = s.exec(name)
	}
	return err
}

// withValues is like withArrays, but gives each value its own parameter.
func (s session) withValues(name string, args []any, rows [][4][]byte) (string, []any) {
	tuples := make([]string, len(rows))
	for i, row := range rows {
		n := len(args)
		tuples[i] = fmt.Sprintf(s.statements[name+"_row"], n+1, n+2, n+3, n+4)
		args = append(args, row[0], row[1], row[2], row[3])
	}
	return strings.Replace(s.statements[s.variant(name)], "{rows}", strings.Join(tuples, ", "), 1), args
}
