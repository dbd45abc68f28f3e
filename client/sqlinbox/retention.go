package sqlinbox

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
)

// retentionRaise describes a consumer whose older rows were written with a shorter retention. See the
// statement "add_retention". All values are in milliseconds.
type retentionRaise struct {
	consumer  []byte
	retention int64
	raisedAt  int64
	extension int64
}

// markHandling reads first, so that concurrent messages do not all write to one cache line.
func (x *Inbox) markHandling() {
	if !x.handling.Load() {
		x.handling.Store(true)
	}
}

// updateRaises records this consumer's retention, and returns the raises of all consumers.
func (x *Inbox) updateRaises(ctx context.Context) (raises []retentionRaise, err error) {
	ctx, cancel := context.WithTimeout(ctx, cleanupInterval)
	defer cancel()
	err = x.housekeep(ctx, func(s session) error {
		if err := s.recordRetention(); err != nil {
			return err
		}
		raises, err = s.findRaises()
		return err
	})
	return raises, err
}

func (s session) recordRetention() error {
	if !s.retentionSet && !s.handling.Load() { // A cleanup job need not know the workers' retention.
		return nil
	}
	id := s.rowID("")
	if err := s.execWithRetention("add_retention", id, []byte(s.consumer)); err != nil {
		return err
	}
	return s.execWithRetention("set_retention", id)
}

func (s session) execWithRetention(name string, args ...any) error {
	retention := strconv.FormatInt(s.retention.Milliseconds(), 10)
	statement := strings.ReplaceAll(s.statements[name], "{retention}", retention)
	_, err := s.querier.Exec(s.ctx, statement, args...)
	return s.db.Wrap(err)
}

func (s session) findRaises() (raises []retentionRaise, err error) {
	err = s.eachRow(s.statements["find_raises"], nil, func(rows *sql.Rows) error {
		var raise retentionRaise
		err := rows.Scan(&raise.consumer, &raise.retention, &raise.raisedAt, &raise.extension)
		raises = append(raises, raise)
		return err
	})
	return raises, err
}

// extendExpired gives a table's rows that expire between from and to the time that they lack.
func (s session) extendExpired(suffix string, raise retentionRaise, from, to int64) error {
	retentions := retentionsOf[suffix]
	if retentions == 0 {
		return nil
	}
	token := fmt.Appendf(nil, "%016d", raise.retention)
	to = min(to, raise.raisedAt+retentions*raise.retention-1)
	statement := s.forTable("extend_expired", suffix)
	_, err := s.querier.Exec(s.ctx, statement, retentions*raise.extension, token, from, to, raise.consumer, token)
	return s.db.Wrap(err)
}

// retentionsOf is how many retentions a table's rows last. Failure counts prevent no duplicate, so they
// need no extension.
var retentionsOf = map[string]int64{"_messages": 1, "_entities": 2}
