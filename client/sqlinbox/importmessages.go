package sqlinbox

import (
	"bytes"
	"database/sql"
	"errors"
	"math"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/transfer"
)

// messageBatch is an [importBatch] for the messages table.
type messageBatch struct {
	rows  []messageRow
	added map[string]bool // see importer.added
}

func (b messageBatch) decide(s session) ([]transfer.Decision, error) {
	ids := make([][]any, len(b.rows))
	for i, r := range b.rows {
		ids[i] = []any{r.id}
	}
	stored, err := s.findMessages(ids)
	decisions := make([]transfer.Decision, len(b.rows))
	for i, r := range b.rows {
		switch existing, exists := stored[string(r.id)]; {
		case r.unsupported != "":
			decisions[i] = transfer.Decision{Reason: inboxfile.Unsupported, Detail: r.unsupported}
		case exists:
			decisions[i] = r.compare(existing)
			decisions[i].Found = decisions[i].Found && !b.added[string(r.id)]
		default:
			stored[string(r.id)] = r // A list can repeat a key.
		}
	}
	return decisions, err
}

func (s session) findMessages(ids [][]any) (map[string]messageRow, error) {
	stored := make(map[string]messageRow, len(ids))
	return stored, s.findRows("find_messages", ids, func(rows *sql.Rows) error {
		var r messageRow
		err := rows.Scan(&r.id, &r.state, &r.fingerprint, &r.token)
		stored[string(r.id)] = r
		return err
	})
}

// compare decides about an item whose key already has a row.
func (r messageRow) compare(existing messageRow) transfer.Decision {
	switch {
	case !sameMessage(existing.fingerprint, r.fingerprint):
		return transfer.Decision{Reason: inboxfile.Conflict}
	case existing.finished() || existing.state == r.state:
		return transfer.Decision{Found: true}
	case existing.state == stateDead || existing.state == stateDiscarded:
		return transfer.Decision{Reason: inboxfile.Dead}
	}
	return transfer.Decision{Reason: inboxfile.Unfinished}
}

func (b messageBatch) write(s session, decisions []transfer.Decision, now int64) error {
	expiry := now + s.retention.Milliseconds()
	var positions []int
	var ids, values [][]any
	written := map[string]bool{} // PostgreSQL cannot change a row twice in one statement.
	for i, r := range b.rows {
		isNew := decisions[i] == transfer.Decision{}
		if isNew {
			positions, ids = append(positions, i), append(ids, []any{r.id})
		}
		if (isNew || (decisions[i].Found && r.finished())) && !written[string(r.id)] {
			written[string(r.id)] = true
			values = append(values, []any{r.id, []byte(s.consumer), []byte(r.item.Key), r.fingerprint, r.state, r.token,
				r.result, sql.NullInt64{Int64: expiry, Valid: r.finished() || r.state == statePending}})
		}
	}
	if err := s.insertRows("add_messages", values); err != nil {
		return err
	}
	stored, err := s.findMessages(ids)
	if err != nil {
		return err
	}
	var unfinished []*transfer.Item
	for _, i := range positions {
		r := b.rows[i]
		existing, exists := stored[string(r.id)]
		switch d := r.compare(existing); {
		case !exists:
			return s.db.Wrap(errors.New("another process added and deleted a row during the import"))
		case !d.Found || !bytes.Equal(existing.token, r.token):
			decisions[i] = d
		case !r.finished():
			b.added[string(r.id)], unfinished = true, append(unfinished, r.item)
		}
	}
	return s.addPinsAndFailures(unfinished, now)
}

// addPinsAndFailures writes what a worker would have left for messages that can still run. A dead
// message has no failures, because its retry starts without any.
func (s session) addPinsAndFailures(items []*transfer.Item, now int64) error {
	var pins entityBatch
	var counts [][]any
	count := func(n uint64) int64 { return int64(min(n, math.MaxInt32)) }
	for _, m := range items {
		if m.Entity != "" {
			pins = append(pins, transfer.Item{Entity: m.Entity, Pinned: true, Unapplied: true})
		}
		if m.State != transfer.Dead && max(m.Failures, m.LostGrants, m.Crashes) > 0 {
			counts = append(counts, []any{s.rowID(string(m.Key)), []byte(s.consumer), []byte(m.Key), count(m.Failures),
				count(m.LostGrants), count(m.Crashes), nullIfEmpty(label.Text(m.Text)), now + s.retention.Milliseconds()})
		}
	}
	if err := pins.write(s, nil, now); err != nil {
		return err
	}
	return s.insertRows("add_failures", counts)
}
