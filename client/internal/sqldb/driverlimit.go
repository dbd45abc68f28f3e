package sqldb

import (
	"context"
	"database/sql"
	"reflect"
	"regexp"
	"strconv"
)

// This file finds the size of a pgxpool, which stdlib.OpenDBFromPool does not pass on to database/sql.
// Calling SetMaxOpenConns would be wrong: database/sql then hands connections straight to its own
// waiters, and starves those of the pgxpool.

// poolMaxConns matches the setting in both of pgx's formats, a URL and a list of keywords.
var poolMaxConns = regexp.MustCompile(`(?:^|[\s?&])pool_max_conns\s*=\s*'?(\d+)`)

// SetDriverLimit records the size of the driver's own pool, from which pool takes its connections.
func SetDriverLimit(pool *sql.DB, limit int) { slotsOf(pool).driverLimit.Store(int64(limit)) }

// FindDriverLimit reads pool_max_conns from the connection string. [SetDriverLimit] takes precedence,
// because an application can also set the size in code.
func (d DB) FindDriverLimit(ctx context.Context) error {
	if d.Dialect != Postgres {
		return nil
	}
	conn, err := d.Conn(ctx)
	if err != nil {
		return d.Wrap(err)
	}
	defer conn.Close()
	return d.Wrap(conn.Raw(func(driverConn any) error {
		d.slots.driverLimit.CompareAndSwap(0, limitIn(pgxConnString(driverConn)))
		return nil
	}))
}

// limitIn returns 0 if a connection string does not limit the pool.
func limitIn(connString string) int64 {
	match := poolMaxConns.FindStringSubmatch(connString)
	if match == nil {
		return 0
	}
	limit, _ := strconv.ParseInt(match[1], 10, 32) // pgx has accepted the number.
	return limit
}

// pgxConnString returns Conn().Config().ConnString() of pgx's *stdlib.Conn, or "" for another driver.
// It calls those public methods by reflection, so that users of other drivers do not depend on pgx.
func pgxConnString(driverConn any) string {
	stdlibConn := reflect.ValueOf(driverConn)
	if reflect.Indirect(stdlibConn).Type().PkgPath() != "github.com/jackc/pgx/v5/stdlib" {
		return ""
	}
	conn := stdlibConn.MethodByName("Conn").Call(nil)[0]
	config := conn.MethodByName("Config").Call(nil)[0]
	return config.MethodByName("ConnString").Call(nil)[0].String()
}
