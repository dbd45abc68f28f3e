package transfers

import (
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqloutbox"
)

const transferInterval = 500 * time.Millisecond

//go:embed testdata/failover.sql
var failoverSchema string

// pipeline is one language's outbox, relay, queue, worker and ledger. The queue has the language's name.
type pipeline struct {
	language
	database
	processes  []*process
	added      atomic.Int64 // the number of transfers
	stopAdding func()
}

func startPipeline(t *testing.T, l language, url string, env ...string) *pipeline {
	p := &pipeline{language: l, database: database{Dialect: sqloutbox.Postgres, Driver: "pgx", DSN: url}.withTables(t)}
	_, err := p.db.Exec(failoverSchema)
	require.NoError(t, err)
	for _, role := range l.roles {
		p.start(t, role, env)
	}
	return p
}

func (p *pipeline) start(t *testing.T, role string, env []string) {
	log, err := os.Create(filepath.Join(t.ArtifactDir(), p.name+"-"+role+".log"))
	own(t, log, err)
	cmd := p.command(t)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = slices.Concat(os.Environ(), env,
		[]string{roleVariable + "=" + role, queueVariable + "=" + p.name, databaseVariable + "=" + p.DSN})
	process := startProcess(t, service{Role: role}, cmd)
	p.processes = append(p.processes, process)
	t.Cleanup(func() {
		process.kill()
		if text, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("the log of %s's %s ends with:\n%s", p.name, role, text[max(0, len(text)-2000):])
		}
	})
}

// nthTransfer moves n cents.
func nthTransfer(n int64) entry {
	return entry{Account: n % accounts, Cents: n, Position: (n-1)/accounts + 1}
}

func (p *pipeline) startAdding(t *testing.T) {
	outbox, err := sqloutbox.Open(t.Context(), p.db, p.Dialect, "transfers")
	require.NoError(t, err)
	adding, stop := context.WithCancel(t.Context())
	var adder sync.WaitGroup
	adder.Go(func() {
		for adding.Err() == nil && assert.NoError(t, p.add(outbox, nthTransfer(p.added.Add(1)))) {
			time.Sleep(transferInterval)
		}
	})
	p.stopAdding = func() {
		stop()
		adder.Wait()
	}
	t.Cleanup(p.stopAdding)
}

func (p *pipeline) add(outbox *sqloutbox.Outbox, e entry) error {
	tx, err := p.db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	body, _ := json.Marshal(e)
	event := sqloutbox.Event{Key: fmt.Sprint(e.Cents), Topic: p.name, OrderKey: fmt.Sprint(e.Account), Body: body}
	if err := outbox.Add(context.Background(), tx, event); err != nil {
		return err
	}
	return tx.Commit()
}

// checkCredited returns an error unless the first n transfers are published and credited.
func (p *pipeline) checkCredited(n int64) error {
	var unpublished, credited int64
	err := p.db.QueryRow(`SELECT (SELECT COUNT(*) FROM kvonce_outbox_events WHERE event_key::bigint <= $1),
		(SELECT COUNT(DISTINCT cents) FROM entries WHERE cents <= $1)`, n).Scan(&unpublished, &credited)
	switch {
	case err != nil:
		return err
	case unpublished > 0:
		return fmt.Errorf("the relay has not published %d of the first %d transfers", unpublished, n)
	case credited < n:
		return fmt.Errorf("the worker has not credited %d of the first %d transfers", n-credited, n)
	}
	return nil
}

// await repeats a check until it passes, a process exits, or the time is up.
func (p *pipeline) await(check func() error) error {
	for deadline := time.Now().Add(*stallAfter); ; time.Sleep(transferInterval) {
		for _, process := range p.processes {
			if len(process.exited) > 0 {
				return fmt.Errorf("the %s has exited", process.Role)
			}
		}
		if err := check(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// awaitProgress waits until every account has been credited with a new transfer.
func (p *pipeline) awaitProgress() error {
	n := p.added.Load() + accounts
	return p.await(func() error { return p.checkCredited(n) })
}

// longestPause describes the longest waits of the transfers that were credited after a time.
func (p *pipeline) longestPause(t *testing.T, since time.Time) string {
	var total, relay, worker float64
	require.NoError(t, p.db.QueryRow(`SELECT EXTRACT(epoch FROM MAX(credited - added)),
		EXTRACT(epoch FROM MAX(published - added)), EXTRACT(epoch FROM MAX(GREATEST(credited, published) - published))
		FROM timings WHERE credited > $1`, since).Scan(&total, &relay, &worker))
	return fmt.Sprintf("%.0f (%.0f/%.0f)", total, relay, worker)
}

func (p *pipeline) audit(t *testing.T) {
	p.stopAdding()
	n := p.added.Load()
	require.NoError(t, p.await(func() error { return p.checkCredited(n) }))
	require.Equal(t, n*(n+1)/2, p.number(t, "SELECT SUM(cents) FROM accounts"))
	entries := p.entries(t)
	require.Len(t, entries, int(n))
	if p.name != celery {
		for i, e := range entries {
			require.Equal(t, nthTransfer(int64(i+1)), e, "each account must keep its order")
		}
	}
}
