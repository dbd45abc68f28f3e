package kvpgx

import (
	"bytes"
	"io"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/kvonce/kvonce/client/internal/sqljoin"
)

// item is a part of a query's result: first its header, then each row, and finally its end.
type item struct {
	header *header
	values [][]byte
	end    *end
}

type header struct {
	fields []pgconn.FieldDescription
	types  *pgtype.Map
}

type end struct {
	tag pgconn.CommandTag
	err error
}

// Size estimates the memory that the item takes.
func (i item) Size() int {
	size := 48 + 32*len(i.values)
	for _, value := range i.values {
		size += len(value)
	}
	return size
}

type cursor = sqljoin.Cursor[item]

// source reads the results of a query or batch from the connection.
type source struct {
	tx      *sqljoin.Tx
	unread  int // results
	next    func() (pgx.Rows, error)
	close   func() error
	current pgx.Rows
}

func newCursor(tx *sqljoin.Tx, results int, next func() (pgx.Rows, error), close func() error) *cursor {
	return sqljoin.NewCursor[item](&source{tx: tx, unread: results, next: next, close: close})
}

func (s *source) Read() (i item, err error) {
	err = withConn(s.tx, func(conn *pgx.Conn) (err error) {
		i, err = s.read(conn)
		return err
	})
	return i, err
}

func (s *source) read(conn *pgx.Conn) (item, error) {
	if s.current == nil {
		if s.unread == 0 {
			return item{}, io.EOF
		}
		rows, err := s.next()
		if err != nil {
			return item{}, err
		}
		s.unread, s.current = s.unread-1, rows
		fields := slices.Clone(rows.FieldDescriptions())
		return item{header: &header{fields, copyTypes(conn.TypeMap(), fields)}}, nil
	}
	if rows := s.current; !rows.Next() {
		s.current = nil
		return item{end: &end{rows.CommandTag(), rows.Err()}}, nil
	}
	values := slices.Clone(s.current.RawValues())
	for i, value := range values {
		values[i] = bytes.Clone(value)
	}
	return item{values: values}, nil
}

func (s *source) Close() error {
	return withConn(s.tx, func(*pgx.Conn) error {
		if s.current != nil {
			s.current.Close()
		}
		return s.close()
	})
}

// copyTypes lets rows be scanned while another goroutine uses the connection, whose map is not safe
// for concurrent use.
func copyTypes(from *pgtype.Map, fields []pgconn.FieldDescription) *pgtype.Map {
	to := from.Copy()
	to.TryWrapScanPlanFuncs = from.TryWrapScanPlanFuncs
	for _, field := range fields {
		if t, ok := from.TypeForOID(field.DataTypeOID); ok {
			copyType(t, to)
		}
	}
	return to
}

// copyType replaces the codec of each enum, which has a cache.
func copyType(t *pgtype.Type, to *pgtype.Map) *pgtype.Type {
	copied := *t
	switch codec := t.Codec.(type) {
	case *pgtype.EnumCodec:
		copied.Codec = new(pgtype.EnumCodec)
	case *pgtype.ArrayCodec:
		array := *codec
		array.ElementType, copied.Codec = copyType(codec.ElementType, to), &array
	case *pgtype.CompositeCodec:
		fields := slices.Clone(codec.Fields)
		for i := range fields {
			fields[i].Type = copyType(fields[i].Type, to)
		}
		copied.Codec = &pgtype.CompositeCodec{Fields: fields}
	}
	to.RegisterType(&copied)
	return &copied
}
