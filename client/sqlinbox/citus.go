package sqlinbox

import (
	"context"
	"fmt"
	"strings"
)

// adaptToCitus ignores whether the tables are distributed, because that can change while workers run.
func (x *Inbox) adaptToCitus(ctx context.Context) (err error) {
	if x.citus, err = x.db.HasCitus(ctx, x.schema()); x.citus {
		for _, name := range []string{"cleanup", "claim_batch", "advance_batch", "finish_batch"} {
			x.statements[name] = x.statements[name+"_citus"]
		}
	}
	return err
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
	return strings.Replace(s.statements[name], "{rows}", strings.Join(tuples, ", "), 1), args
}
