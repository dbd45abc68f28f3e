package sqlinbox

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/grace"
	"github.com/kvonce/kvonce/client/internal/sqldb"
)

// lockPatience is how long a batch waits for its keys or entities. Its messages then run alone, so that
// another transaction blocks only those whose rows it holds.
const lockPatience = 5 * time.Second

// batchTimeout replaces a missing handler timeout, because one message that hangs would hold all others.
// The messages then run alone, without a limit.
const batchTimeout = 10 * time.Second

// errExcluded rolls back a batch that has claimed a message which it must not keep.
var errExcluded = errors.New("the batch must be repeated without some of its messages")

// batch is one transaction for several messages. It decides new, duplicate and stale messages, and
// leaves all others to their own attempts.
type batch struct {
	*batcher
	members  []*member
	excluded []*member // set with errExcluded
	handled  bool      // whether the handler was called
	// lostClaims reports that the connection left the transaction, and continued to run statements.
	lostClaims bool
}

func (x *batch) run(ctx context.Context) error {
	slow := time.AfterFunc(slowAfter, func() {
		x.log.Unthrottled.Warn("a batch has not finished; any of its messages may be the cause", "keys", keysOf(x.members))
	})
	defer slow.Stop()
	lasting, cancel := grace.Extend(ctx)
	defer cancel()
	return x.transact(lasting, sqldb.TxOptions{Isolation: x.isolation, HasHandler: true}, func(s session) error {
		return x.process(ctx, s)
	})
}

// process is like session.process. It returns nil even if all messages are duplicates, because only a
// commit waits until the standby has their keys.
func (x *batch) process(ctx context.Context, s session) error {
	if err := s.execOnCitus("begin_batch_citus"); err != nil {
		return err
	}
	if err := x.claim(s); err != nil {
		return err
	}
	claimed := x.undecided()
	if len(claimed) == 0 {
		return nil
	}
	if err := x.advanceEntities(s, claimed); err != nil {
		return err
	}
	fresh := x.undecided()
	for _, m := range fresh { // The claim may have waited for long.
		if m.task.interrupted() != nil {
			x.excluded = append(x.excluded, m)
		}
	}
	if len(x.excluded) > 0 {
		return errExcluded
	}
	if err := x.handle(ctx, s, fresh); err != nil {
		x.lostClaims = s.hasLostClaim(claimed[0])
		return err
	}
	return x.finish(s, claimed)
}

// hasLostClaim is false if the transaction has failed or its connection is closed.
func (s session) hasLostClaim(m *member) bool {
	stored, err := s.findMessages([][]any{{m.id}})
	return err == nil && !bytes.Equal(stored[string(m.id)].token, m.token)
}

func (x *batch) undecided() []*member {
	return slices.DeleteFunc(slices.Clone(x.members), func(m *member) bool { return m.verdict != nil })
}

// claim gives a verdict to each member that is not new. Of several with one key, it claims the first.
func (x *batch) claim(s session) error {
	byID := make(map[string]*member, len(x.members))
	for _, m := range slices.Backward(x.members) {
		m.record = s.newRecord(&m.task.message) // A handler may have committed the claim of an earlier token.
		m.canDeadLetter, m.verdict, byID[string(m.id)] = true, errAlone, m
	}
	var state, recorded []byte
	columns := func(m *member) (key, fingerprint []byte) { return []byte(m.message.Key), m.fingerprint }
	return s.upsertAll("claim_batch", s.retention.Milliseconds(), byID, columns, func(m *member, token []byte) {
		if bytes.Equal(token, m.token) {
			m.verdict = nil
		} else if string(state) == stateDone && sameMessage(recorded, m.fingerprint) {
			m.verdict = errDuplicate
		}
	}, &state, &recorded)
}

// advanceEntities marks the stale messages. The loop runs one message of an entity at a time.
func (x *batch) advanceEntities(s session, claimed []*member) error {
	byID := map[string]*member{}
	for _, m := range claimed {
		if m.message.Entity != "" {
			byID[string(s.rowID(m.message.Entity))] = m
		}
	}
	if len(byID) == 0 {
		return nil
	}
	var last string
	columns := func(m *member) (entity, sequence []byte) {
		return []byte(m.message.Entity), []byte(sequenceText(m.message.Sequence))
	}
	return s.upsertAll("advance_batch", 2*s.retention.Milliseconds(), byID, columns, func(m *member, token []byte) {
		if bytes.Equal(token, m.token) {
			return
		}
		if m.verdict = m.markStale(last); m.verdict != nil {
			x.excluded = append(x.excluded, m)
		} else {
			m.verdict = m.stale
		}
	}, &last)
}

// upsertAll locks a row for each member, in the order of the IDs so that workers do not deadlock. The
// statement gets the IDs, the tokens and two more columns. It returns the ID, the token and then rest.
func (s session) upsertAll(name string, retentionMs int64, byID map[string]*member,
	columns func(*member) ([]byte, []byte), found func(m *member, token []byte), rest ...any,
) error {
	values := make([][4][]byte, len(byID))
	for i, id := range slices.Sorted(maps.Keys(byID)) {
		first, second := columns(byID[id])
		values[i] = [4][]byte{[]byte(id), byID[id].token, first, second}
	}
	bind := s.withArrays
	if s.citus {
		bind = s.withValues
	}
	statement, args := bind(name, []any{[]byte(s.consumer), retentionMs}, values)
	var cancel context.CancelFunc
	s.ctx, cancel = context.WithTimeout(s.ctx, lockPatience)
	defer cancel()
	var id, token sql.RawBytes
	targets := append([]any{&id, &token}, rest...)
	return s.eachRow(statement, args, func(rows *sql.Rows) error {
		err := rows.Scan(targets...)
		if err == nil {
			found(byID[string(id)], token)
		}
		return err
	})
}

// withArrays returns the statement, and appends an array for each column to its arguments.
func (s session) withArrays(name string, args []any, rows [][4][]byte) (string, []any) {
	text := make([]byte, 0, 72*len(rows)) // enough for the IDs, which are usually the longest column
	for column := range 4 {
		text = appendArray(text[:0], rows, column)
		args = append(args, string(text))
	}
	return s.statements[name], args
}

func (x *batch) handle(ctx context.Context, s session, fresh []*member) error {
	if len(fresh) == 0 {
		return nil
	}
	x.handled = true
	messages, keys := make([]consume.Message, len(fresh)), make([]string, len(fresh))
	for i, m := range fresh {
		messages[i], keys[i] = *m.message, m.message.Key
		messages[i].Body = bytes.Clone(m.message.Body) // A retry needs the original.
	}
	if x.handlerTimeout == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, batchTimeout)
		defer cancel()
	}
	var results map[string][]byte
	_, err := s.callJoinable(ctx, func(ctx context.Context) (_ []byte, err error) {
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("handler panicked: %v\n%s", v, debug.Stack())
			}
		}()
		if results, err = x.batchHandler(ctx, s.tx, messages); err != nil {
			return nil, err
		}
		// A statement whose context has ended is not sent, so ignoring its error would not abort the transaction.
		return nil, cmp.Or(ctx.Err(), checkResults(results, keys))
	})
	if err != nil {
		return handlerFailed(err)
	}
	for _, m := range fresh {
		m.result = results[m.message.Key]
		if err := checkResultSize(m.result); err != nil {
			return err
		}
	}
	return nil
}

// finish limits each statement's results, because the text of an array is copied several times.
func (x *batch) finish(s session, claimed []*member) error {
	first, size := 0, 0
	for i, m := range claimed {
		if size += len(m.result); size < MaxResultBytes && i < len(claimed)-1 {
			continue
		}
		if err := x.finishAll(s, claimed[first:i+1]); err != nil {
			return err
		}
		first, size = i+1, 0
	}
	return nil
}

func (x *batch) finishAll(s session, claimed []*member) error {
	values := make([][4][]byte, len(claimed))
	for i, m := range claimed {
		state := stateDone
		if m.stale != nil {
			state = stateStale
		}
		values[i] = [4][]byte{m.id, m.token, []byte(state), m.result}
	}
	statement, args := s.withArrays(s.variant("finish_batch"), nil, values)
	rows, err := s.querier.Exec(s.ctx, statement, args...)
	x.lostClaims = err == nil && rows < int64(len(claimed))
	return checkFinished(rows == int64(len(claimed)), s.db.Wrap(err))
}

// appendArray writes a column as the text of a PostgreSQL bytea[], because database/sql has no
// portable way to pass a slice. PostgreSQL parses quoted elements faster.
func appendArray(text []byte, rows [][4][]byte, column int) []byte {
	text = append(text, '{')
	for i, row := range rows {
		if i > 0 {
			text = append(text, ',')
		}
		if row[column] == nil {
			text = append(text, "NULL"...)
		} else {
			text = append(hex.AppendEncode(append(text, `"\\x`...), row[column]), '"')
		}
	}
	return append(text, '}')
}
