package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/kvonce/kvonce/bench/internal/pgserver"
)

const postgresMaxWAL = 4 << 30

// postgresSettings keeps the default durability: every commit is synced. It raises the memory and
// WAL size limits, because the defaults would slow down a large table. Minimal WAL makes the bulk
// load faster.
var postgresSettings = fmt.Sprintf("-c listen_addresses='' -c shared_buffers=1GB -c maintenance_work_mem=1GB "+
	"-c max_wal_size=%dMB -c wal_level=minimal -c max_wal_senders=0", postgresMaxWAL>>20)

// postgres is a private PostgreSQL server that listens only on a Unix socket.
type postgres struct {
	dir      string
	programs *pgserver.Programs
	pool     *pgxpool.Pool
	admin    *pgx.Conn // for loading and expiry, which must not queue behind the load
}

// startPostgres starts a server in a new directory under parent. The caller must close it.
func startPostgres(ctx context.Context, parent string) (p *postgres, err error) {
	p = &postgres{}
	// The directory must be outside workDir, because the postgres user cannot access workDir.
	if p.dir, err = os.MkdirTemp(parent, "kvonce-postgres-"); err != nil {
		return nil, err
	}
	if err := p.start(ctx); err != nil {
		return nil, errors.Join(err, p.close())
	}
	return p, nil
}

func (p *postgres) start(ctx context.Context) (err error) {
	if p.programs, err = pgserver.In(p.dir); err != nil {
		return err
	}
	if err := p.programs.Init("data"); err != nil {
		return err
	}
	if err := p.programs.Start("data", postgresSettings); err != nil {
		return err
	}
	address := fmt.Sprintf("host='%s' user=postgres", p.dir)
	if p.admin, err = pgx.Connect(ctx, address); err != nil {
		return err
	}
	p.pool, err = pgxpool.New(ctx, address+" pool_max_conns=90") // the server accepts 100 connections
	return err
}

// close stops the server and deletes its data.
func (p *postgres) close() error {
	if p.pool != nil {
		p.pool.Close()
	}
	if p.admin != nil {
		_ = p.admin.Close(context.Background()) // The error is irrelevant, because the server is about to be stopped.
	}
	return errors.Join(p.programs.Stop("data"), os.RemoveAll(p.dir))
}
