package sqljoin

import (
	"cmp"
	"database/sql"
	"database/sql/driver"
	"io"
	"reflect"
)

// row is a row's values, or the columns of the next result set.
type row struct {
	values  []any
	columns []*sql.ColumnType
}

// Size estimates the memory that the row takes.
func (r row) Size() int {
	size := 48 + 40*len(r.values)
	for _, value := range r.values {
		switch v := value.(type) {
		case string:
			size += len(v)
		case []byte:
			size += len(v)
		}
	}
	return size
}

// rowSource reads the rows of the real driver.
type rowSource struct {
	*sql.Rows
	targets []any
}

func (s *rowSource) Read() (row, error) {
	if s.Next() {
		values := make([]any, len(s.targets))
		for i := range values {
			s.targets[i] = &values[i]
		}
		return row{values: values}, s.Scan(s.targets...)
	}
	if s.Err() == nil && s.NextResultSet() {
		columns, err := s.start()
		return row{columns: columns}, err
	}
	return row{}, cmp.Or(s.Err(), io.EOF)
}

func (s *rowSource) start() ([]*sql.ColumnType, error) {
	columns, err := s.ColumnTypes()
	s.targets = make([]any, len(columns))
	return columns, err
}

// rows implements driver.Rows and its optional interfaces.
type rows struct {
	*Cursor[row]
	columns []*sql.ColumnType
	current row // has no values at the end of a result set that another follows
	atEnd   bool
}

func newRows(real *sql.Rows) (*rows, error) {
	source := &rowSource{Rows: real}
	columns, err := source.start()
	if err != nil {
		_ = real.Close() // The first error has the cause.
		return nil, err
	}
	return &rows{Cursor: NewCursor[row](source), columns: columns}, nil
}

func (r *rows) Next(dest []driver.Value) error {
	if err := r.advance(); err != nil {
		return err
	}
	for i, value := range r.current.values {
		dest[i] = value
	}
	return nil
}

func (r *rows) advance() (err error) {
	if !r.atEnd {
		r.current, err = r.Cursor.Next()
		r.atEnd = err == nil && r.current.values == nil
	}
	if r.atEnd {
		return io.EOF
	}
	return err
}

func (r *rows) HasNextResultSet() bool { return r.atEnd }

func (r *rows) NextResultSet() error {
	for !r.atEnd {
		if err := r.advance(); err != nil && !r.atEnd {
			return err
		}
	}
	r.columns, r.atEnd = r.current.columns, false
	return nil
}

func (r *rows) Columns() []string {
	names := make([]string, len(r.columns))
	for i, column := range r.columns {
		names[i] = column.Name()
	}
	return names
}

func (r *rows) ColumnTypeScanType(i int) reflect.Type   { return r.columns[i].ScanType() }
func (r *rows) ColumnTypeDatabaseTypeName(i int) string { return r.columns[i].DatabaseTypeName() }
func (r *rows) ColumnTypeLength(i int) (int64, bool)    { return r.columns[i].Length() }
func (r *rows) ColumnTypeNullable(i int) (bool, bool)   { return r.columns[i].Nullable() }

func (r *rows) ColumnTypePrecisionScale(i int) (int64, int64, bool) {
	return r.columns[i].DecimalSize()
}
