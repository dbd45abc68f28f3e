package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const postgresMaxWAL = 4 << 30

// postgresSettings keeps the default durability: every commit is synced. It raises the memory and
// WAL size limits, because the defaults would slow down a large table. Minimal WAL makes the bulk
// load faster.
var postgresSettings = fmt.Sprintf("-c listen_addresses='' -c shared_buffers=1GB -c maintenance_work_mem=1GB "+
	"-c max_wal_size=%dMB -c wal_level=minimal -c max_wal_senders=0", postgresMaxWAL>>20)

// postgres is a private PostgreSQL server that listens only on a Unix socket.
type postgres struct {
	pgCtl, dir string
	owner      *syscall.Credential // nil for the current user
	pool       *pgxpool.Pool
	admin      *pgx.Conn // for loading and expiry, which must not queue behind the load
}

func findPostgres() (string, error) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_ctl") // Glob fails only if the pattern is invalid.
	if len(found) == 0 {
		return "", errors.New("PostgreSQL is not in /usr/lib/postgresql; install it, or use --postgres=false")
	}
	return found[len(found)-1], nil
}

// startPostgres starts a server in a new directory under parent. The caller must close it.
func startPostgres(ctx context.Context, parent string) (p *postgres, err error) {
	p = &postgres{}
	if p.pgCtl, err = findPostgres(); err != nil {
		return nil, err
	}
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
	if err := p.dropRoot(); err != nil {
		return err
	}
	if err := p.control("initdb", "-o", "-A trust -U postgres --locale=C --no-sync"); err != nil {
		return err
	}
	settings := fmt.Sprintf("%s -k '%s'", postgresSettings, p.dir)
	if err := p.control("start", "-l", filepath.Join(p.dir, "log"), "-o", settings); err != nil {
		return err
	}
	address := fmt.Sprintf("host='%s' user=postgres", p.dir)
	if p.admin, err = pgx.Connect(ctx, address); err != nil {
		return err
	}
	p.pool, err = pgxpool.New(ctx, address+" pool_max_conns=90") // the server accepts 100 connections
	return err
}

// dropRoot selects the postgres user if the current user is root, because the server does not run
// as root.
func (p *postgres) dropRoot() error {
	if os.Getuid() != 0 {
		return nil
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return err
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	if err := errors.Join(uidErr, gidErr); err != nil {
		return err
	}
	p.owner = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return os.Chown(p.dir, uid, gid)
}

// control runs pg_ctl. It takes no context, so that a cancelled run still stops its server.
func (p *postgres) control(args ...string) error {
	cmd := exec.Command(p.pgCtl, append(args, "-s", "-w", "-D", filepath.Join(p.dir, "data"))...)
	cmd.Dir, cmd.SysProcAttr = p.dir, &syscall.SysProcAttr{Credential: p.owner}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pg_ctl %s: %w\n%s", args[0], err, out)
	}
	return nil
}

// close stops the server and deletes its data.
func (p *postgres) close() (err error) {
	if p.pool != nil {
		p.pool.Close()
	}
	if p.admin != nil {
		_ = p.admin.Close(context.Background()) // The error is irrelevant, because the server is about to be stopped.
	}
	if p.control("status") == nil {
		err = p.control("stop", "-m", "immediate")
	}
	return errors.Join(err, os.RemoveAll(p.dir))
}
