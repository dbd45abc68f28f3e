package integration

import (
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
)

// All tables have the same columns. Programs never change "fixed", nor the first row of the others.
var diffTables = []string{"items", "notes", "fixed"}

const diffInitialRows = 6

type diffColumn struct {
	name                    string
	postgres, mysql, sqlite string // The column is absent where its type is empty.
	values                  []any
}

type (
	diffCents  int32
	diffValuer struct{ fails bool }
)

func (v diffValuer) Value() (driver.Value, error) {
	if v.fails {
		return nil, errors.New("no value")
	}
	return "from a Valuer", nil
}

var diffTime = time.Date(2024, 2, 29, 23, 59, 58, 123456000, time.UTC)

var diffColumns = []diffColumn{
	{"n", "bigint", "bigint", "integer",
		[]any{0, int8(-1), uint16(7), int64(math.MinInt64), diffCents(250), new(42), (*int)(nil), sql.NullInt64{}}},
	{"s", "text", "varchar(40)", "text",
		[]any{"", "12", "it's ? $1", "naïve", diffValuer{}, (*diffValuer)(nil), sql.Null[string]{V: "x", Valid: true}}},
	{"f", "double precision", "double", "real", []any{0.1, float32(1.5), -1e300}},
	{"single", "real", "float", "", []any{0.1, float32(1.5)}},
	{"b", "bytea", "blob", "blob", []any{[]byte{}, []byte(nil), []byte{0, 255}, []byte("bytes")}},
	{"ok", "boolean", "boolean", "boolean", []any{true, false, sql.NullBool{Bool: true, Valid: true}}},
	{"t", "timestamptz", "datetime(6)", "datetime", []any{diffTime, &diffTime, sql.NullTime{}}},
	{"amount", "numeric(10, 2)", "decimal(10, 2)", "numeric", []any{"12.30", 5, 0.25}},
	{"doc", "jsonb", "json", "text", []any{`{"a": [1, null]}`, "null"}},
	// The default conversions of database/sql reject most of these values.
	{"big", "", "bigint unsigned", "", []any{uint64(math.MaxUint64), 1}},
	{"raw", "json", "", "", []any{json.RawMessage(`[true]`), map[string]int{"a": 1}}},
	{"tags", "integer[]", "", "", []any{[]int32{1, 2}, []int32{}, []*int32{nil}}},
	{"u", "uuid", "", "", []any{[16]byte{1}, "123e4567-e89b-12d3-a456-426614174000"}},
	{"mood", "mood", "enum('calm', 'busy')", "", []any{"calm", "busy"}},
	{"moods", "mood[]", "", "", []any{"{calm,busy}", "{}"}},
}

type diffSchema struct {
	dialect sqlinbox.Dialect
	columns []diffColumn
}

func createDiffSchema(b *bank) diffSchema {
	s, definition := diffSchema{dialect: b.Dialect}, "id integer PRIMARY KEY"
	for _, c := range diffColumns {
		if kind := s.byDialect(c.postgres, c.mysql, c.sqlite); kind != "" {
			s.columns, definition = append(s.columns, c), definition+", "+c.name+" "+kind
		}
	}
	if b.Dialect == sqlinbox.Postgres {
		b.exec("CREATE TYPE mood AS ENUM ('calm', 'busy')")
	}
	for _, table := range diffTables {
		b.exec("CREATE TABLE " + table + " (" + definition + ")")
	}
	s.fill(b)
	return s
}

func (s diffSchema) fill(b *bank) {
	for id := range diffInitialRows {
		row := []any{id}
		for _, c := range s.columns {
			row = append(row, c.values[id%len(c.values)])
		}
		insert := s.insert("fixed", row)
		_, err := b.db.Exec(insert.text, insert.args...)
		require.NoError(b.t, err)
	}
}

func (s diffSchema) byDialect(postgres, mysql, sqlite string) string {
	return choose(s.dialect == sqlinbox.Postgres, postgres, choose(s.dialect == sqlinbox.MySQL, mysql, sqlite))
}

type diffStatement struct {
	text  string
	args  []any
	fails bool
}

// statement converts question marks to the dialect's placeholders.
func (s diffSchema) statement(text string, args ...any) diffStatement {
	for i := 1; s.dialect == sqlinbox.Postgres && strings.Contains(text, "?"); i++ {
		text = strings.Replace(text, "?", fmt.Sprint("$", i), 1)
	}
	return diffStatement{text: text, args: args}
}

func (s diffSchema) insert(table string, row []any) diffStatement {
	return s.statement("INSERT INTO "+table+" VALUES (?"+strings.Repeat(", ?", len(s.columns))+")", row...)
}

func (p *diffProgram) value(c diffColumn) any {
	if p.oneIn(6) {
		return nil
	}
	return diffPick(p, c.values...)
}

func (p *diffProgram) newRow() []any {
	p.lastID++
	row := []any{p.lastID}
	for _, c := range p.columns {
		row = append(row, p.value(c))
	}
	return row
}

func (p *diffProgram) someID() int { return 1 + p.IntN(p.lastID+1) }

func (p *diffProgram) write(table string) diffStatement {
	switch c := diffPick(p, p.columns...); p.IntN(5) {
	case 0:
		return p.statement("DELETE FROM "+table+" WHERE id = ?", p.someID())
	case 1:
		return p.statement("UPDATE " + table + " SET n = COALESCE(n, 0) + 1 WHERE id > 2")
	case 2:
		return p.statement("UPDATE "+table+" SET "+c.name+" = ? WHERE id = ?", p.value(c), p.someID())
	}
	return p.insert(table, p.newRow())
}

func (p *diffProgram) read(table string) diffStatement {
	switch c := diffPick(p, p.columns...); p.IntN(4) {
	case 0:
		return p.statement("SELECT COUNT(*), MAX(s), NULL FROM " + table)
	case 1:
		return p.statement("SELECT * FROM " + table + " ORDER BY id")
	case 2:
		return p.statement("SELECT id, "+c.name+" FROM "+table+" WHERE id >= ? ORDER BY id", p.someID())
	}
	return p.statement("SELECT * FROM "+table+" WHERE id <= ? ORDER BY id DESC", p.someID())
}

func (s diffSchema) failsToRun() []diffStatement {
	afterSomeRows := s.byDialect("10 / (3 - id)", "(SELECT 1 FROM fixed f WHERE f.id + 2 <= fixed.id)",
		"abs(-9223372036854775805 - id)")
	return []diffStatement{s.statement("INSERT INTO items (id) VALUES (?), (0)", 1000),
		s.statement("SELECT " + afterSomeRows + " FROM fixed")}
}

func (s diffSchema) failsToPrepare() []diffStatement {
	return []diffStatement{s.statement("SELECT missing FROM items"), s.statement("SELECT FROM WHERE")}
}

func (s diffSchema) hasBadArguments() []diffStatement {
	return []diffStatement{s.statement("SELECT id FROM fixed WHERE id = ?", struct{ X int }{}),
		s.statement("SELECT id FROM fixed WHERE s = ?", diffValuer{fails: true})}
}
