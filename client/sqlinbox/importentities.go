package sqlinbox

import (
	"database/sql"

	"github.com/kvonce/kvonce/client/internal/transfer"
)

// entityBatch is an [importBatch] of entities.
type entityBatch []transfer.Item

func (b entityBatch) decide(s session) ([]transfer.Decision, error) {
	ids, stored := make([][]any, len(b)), map[string]string{}
	for i := range b {
		ids[i] = []any{s.rowID(string(b[i].Entity))}
	}
	err := s.findRows("find_entities", ids, func(rows *sql.Rows) error {
		var entity, sequence string
		err := rows.Scan(&entity, &sequence)
		stored[entity] = sequence
		return err
	})
	decisions := make([]transfer.Decision, len(b))
	for i := range b {
		sequence, exists := stored[string(b[i].Entity)]
		decisions[i].Found = exists && sequence >= sequenceOf(&b[i])
	}
	return decisions, err
}

// write includes the entities that were found, to pin them or to restart their retention.
func (b entityBatch) write(s session, _ []transfer.Decision, now int64) error {
	var rows [][]any
	seen := map[transfer.Text]bool{}
	for i := range b {
		e := &b[i]
		if seen[e.Entity] { // PostgreSQL cannot change a row twice in one statement.
			if err := s.insertRows("raise_entities", rows); err != nil {
				return err
			}
			rows, seen = nil, map[transfer.Text]bool{}
		}
		seen[e.Entity] = true
		retention := 2 * s.retention.Milliseconds()
		if e.Pinned {
			retention = pinnedMs
		}
		rows = append(rows, []any{s.rowID(string(e.Entity)), []byte(s.consumer), []byte(e.Entity), sequenceOf(e),
			importedToken(s.rowID(string(e.Key))), now + retention})
	}
	return s.insertRows("raise_entities", rows)
}

func sequenceOf(entity *transfer.Item) string {
	if entity.Unapplied {
		return ""
	}
	return sequenceText(entity.Sequence)
}
