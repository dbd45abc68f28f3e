package sqljoin

import (
	"context"
	"database/sql"
	"database/sql/driver"
)

func (c *conn) ExecContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Result, error) {
	return (&statement{conn: c, text: text}).ExecContext(ctx, args)
}

func (c *conn) QueryContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Rows, error) {
	return (&statement{conn: c, text: text}).QueryContext(ctx, args)
}

func (c *conn) Prepare(text string) (driver.Stmt, error) {
	return c.PrepareContext(context.Background(), text)
}

// PrepareContext prepares in the current session, which reports errors and which lib/pq's COPY needs.
func (c *conn) PrepareContext(ctx context.Context, text string) (driver.Stmt, error) {
	s := &statement{conn: c, text: text}
	if !copies.MatchString(text) { // GORM blocks every user of a statement while one of them prepares it.
		ctx = context.WithValue(ctx, withoutWaiting{}, true)
	}
	err := c.run(ctx, func(ctx context.Context, in session) (_ Reader, err error) {
		s.real, err = in.PrepareContext(ctx, text)
		s.session = in
		return nil, err
	})
	if err == errWouldWait {
		return s, nil // It sends its text instead.
	} else if err != nil {
		return nil, err
	}
	switch s.session {
	case c.real:
		if c.prepared == nil {
			c.prepared = map[*sql.Stmt]bool{}
		}
		c.prepared[s.real] = true
	case c.tx:
	default:
		s.scope = c.scope
	}
	return s, nil
}

// statement implements driver.Stmt. In any other session than its own, it sends its text.
type statement struct {
	driver.Stmt // database/sql calls neither Exec nor Query
	conn        *conn
	text        string
	// These are set if it was prepared.
	real    *sql.Stmt
	session session
	scope   *Scope // nil outside a handler
}

func (s *statement) NumInput() int { return -1 }

// Close must not wait for a handler, because database/sql may hold the lock of the whole pool. The
// end of a transaction closes its statements anyway.
func (s *statement) Close() (err error) {
	if s.real == nil {
		return nil
	}
	if s.scope != nil {
		s.scope.ifIdle(func() { err = s.real.Close() })
		return err
	}
	delete(s.conn.prepared, s.real)
	return s.real.Close()
}

func (s *statement) ExecContext(ctx context.Context, args []driver.NamedValue) (result driver.Result, err error) {
	err = s.conn.run(ctx, func(ctx context.Context, in session) (_ Reader, err error) {
		if in == s.session {
			result, err = s.real.ExecContext(ctx, argumentsOf(args)...)
		} else {
			result, err = in.ExecContext(ctx, s.text, argumentsOf(args)...)
		}
		return nil, err
	}, s.text)
	return result, err
}

func (s *statement) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	var result *rows
	err := s.conn.run(ctx, func(ctx context.Context, in session) (_ Reader, err error) {
		var real *sql.Rows
		if in == s.session {
			real, err = s.real.QueryContext(ctx, argumentsOf(args)...)
		} else {
			real, err = in.QueryContext(ctx, s.text, argumentsOf(args)...)
		}
		if err == nil {
			result, err = newRows(real)
		}
		return result, err
	}, s.text)
	if err != nil {
		return nil, err
	}
	return result, nil
}

func argumentsOf(named []driver.NamedValue) []any {
	args := make([]any, len(named))
	for i, arg := range named {
		if args[i] = arg.Value; arg.Name != "" {
			args[i] = sql.Named(arg.Name, arg.Value)
		}
	}
	return args
}
