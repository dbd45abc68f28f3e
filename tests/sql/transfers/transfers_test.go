// Package transfers moves money between two services through an inbox, an outbox and a broker, while
// each process and server fails in turn.
package transfers

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	accounts = 5
	patience = 4 * time.Minute
)

var rounds = flag.Int("rounds", 1, "how often each fault occurs")

func TestTransfersThroughRabbitMQ(t *testing.T) {
	slow.Test(t)
	for name, start := range databases {
		t.Run(name, func(t *testing.T) {
			if name != "pgbouncer" { // The other packages test each database without a pooler.
				slow.FullOnly(t)
			}
			t.Parallel()
			transfer(t, startRabbitMQ(t), start)
		})
	}
}

func TestTransfersThroughKafka(t *testing.T) {
	slow.FullOnly(t)
	for name, start := range databases {
		t.Run(name, func(t *testing.T) { transfer(t, startKafka(t), start) })
	}
}

type process struct {
	service
	cmd    *exec.Cmd
	exited chan error
}

type system struct {
	t            *testing.T
	payer, payee database
	processes    []*process
	log          lockedbuffer.Buffer
	credited     atomic.Int64 // when the test last looked
}

func transfer(t *testing.T, b broker, startDatabase func(*testing.T) database) {
	s := &system{t: t, payer: startDatabase(t).withTables(t), payee: startDatabase(t).withTables(t)}
	defer s.stop()
	journal := filepath.Join(t.TempDir(), "journal")
	for range 2 {
		for role, d := range map[string]database{"debit": s.payer, "relay": s.payer, "credit": s.payee} {
			s.processes = append(s.processes, s.start(service{role, d, b, journal}))
		}
	}
	finish := s.request(b)
	s.awaitProgress("the start")
	for range *rounds {
		for _, role := range []string{"debit", "relay", "credit"} {
			s.restart(role)
			s.awaitProgress("killing the processes that " + role)
		}
		s.freezeRelay()
		b.kill(func() { s.awaitProgress("killing the broker's leader") })
		s.awaitProgress("the broker's restart")
		for _, d := range []database{s.payer, s.payee} {
			for name, inject := range d.faults {
				require.NoError(t, inject())
				s.awaitProgress("a database's " + name)
			}
		}
	}
	s.audit(finish(), journal)
}

// request sends each transfer twice, without an order key, so that handlers compete for accounts.
// Transfer n moves n cents. finish returns their number.
func (s *system) request(b broker) (finish func() int64) {
	publish, disconnect, err := b.publisher()
	require.NoError(s.t, err)
	requesting, stop := context.WithCancel(s.t.Context())
	total := make(chan int64, 1)
	go func() {
		defer disconnect()
		var n int64
		for ; requesting.Err() == nil; time.Sleep(10 * time.Millisecond) {
			if n > s.credited.Load()+500 { // A slow machine must be able to catch up.
				continue
			}
			n++
			body, _ := json.Marshal(entry{Account: n % accounts, Cents: n})
			for sent := 0; sent < 2 && s.t.Context().Err() == nil; time.Sleep(5 * time.Millisecond) {
				if publish(s.t.Context(), sqloutbox.Event{Key: fmt.Sprint(n), Topic: "debit", Body: body}) == nil {
					sent++
				}
			}
		}
		total <- n
	}()
	return func() int64 {
		stop()
		return <-total
	}
}

func (s *system) audit(transfers int64, journal string) {
	t := s.t
	s.await("the last transfer", func() bool {
		return s.credited.Load() >= transfers && s.payer.number(t, "SELECT COUNT(*) FROM kvonce_outbox_events") == 0
	})
	debits, cents := s.payer.entries(t), transfers*(transfers+1)/2
	require.Len(t, debits, int(transfers))
	require.Equal(t, debits, s.payee.entries(t), "each transfer must have the same position in both ledgers")
	require.Equal(t, -cents, s.payer.number(t, "SELECT SUM(cents) FROM accounts"))
	require.Equal(t, cents, s.payee.number(t, "SELECT SUM(cents) FROM accounts"))

	text, err := os.ReadFile(journal)
	require.NoError(t, err)
	var attempts int64
	for line := range bytes.Lines(text) {
		if e := (entry{}); json.Unmarshal(line, &e) == nil { // A killed relay can leave half a line.
			require.Equal(t, debits[e.Cents-1], e, "an event of a rolled-back or lost transaction was published")
			attempts++
		}
	}
	require.GreaterOrEqual(t, attempts, transfers)
	t.Logf("%d transfers, with %d attempts to publish", transfers, attempts)
}

// freezeRelay stops the active relay until the other one has done its work.
func (s *system) freezeRelay() {
	var pid int
	s.await("an active relay", func() bool {
		for _, p := range s.processes {
			pid = p.cmd.Process.Pid
			if s.payer.number(s.t, fmt.Sprintf("SELECT COUNT(*) FROM kvonce_outbox_relays WHERE owner LIKE '%%:%d:%%'", pid)) > 0 {
				return true
			}
		}
		return false
	})
	s.signal("-STOP", pid)
	if s.payer.Dialect == sqlinbox.SQLite { // The frozen process may hold the database's only write lock.
		time.Sleep(7 * time.Second)
	} else {
		s.awaitProgress("freezing a relay")
	}
	s.signal("-CONT", pid)
	s.awaitProgress("waking the relay")
}

func (s *system) signal(name string, pid int) {
	require.NoError(s.t, exec.Command("sh", "-c", fmt.Sprint("kill ", name, " ", pid)).Run())
}

// awaitProgress waits until transfers that were not yet debited have been credited.
func (s *system) awaitProgress(after string) {
	start, debited := time.Now(), s.payer.number(s.t, "SELECT COUNT(*) FROM entries")
	s.await("progress after "+after, func() bool { return s.credited.Load() > debited+10 })
	s.t.Logf("progress %v after %s", time.Since(start).Round(100*time.Millisecond), after)
}

func (s *system) await(what string, condition func() bool) {
	for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		if s.credited.Store(s.payee.number(s.t, "SELECT COUNT(*) FROM entries")); condition() {
			return
		}
		require.True(s.t, time.Now().Before(deadline), "timed out waiting for %s", what)
		for _, p := range s.processes {
			require.Empty(s.t, p.exited, "a process exited: %s", p.Role)
		}
	}
}

func (s *system) start(settings service) *process {
	encoded, err := json.Marshal(settings)
	require.NoError(s.t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), serviceVariable+"="+string(encoded), "GORACE=halt_on_error=1")
	cmd.Stderr = &s.log
	return startProcess(s.t, settings, cmd)
}

// startProcess runs a program that exits when its standard input closes.
func startProcess(t *testing.T, settings service, cmd *exec.Cmd) *process {
	p := &process{service: settings, cmd: cmd, exited: make(chan error, 1)}
	_, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	go func() { p.exited <- p.cmd.Wait() }()
	return p
}

func (p *process) kill() {
	if p.cmd.Process.Kill() == nil {
		<-p.exited
	}
}

func (s *system) restart(role string) {
	for i, p := range s.processes {
		if p.Role == role {
			p.kill()
			s.processes[i] = s.start(p.service)
		}
	}
}

func (s *system) stop() {
	for _, p := range s.processes {
		p.kill()
	}
	if log := s.log.String(); s.t.Failed() {
		s.t.Log(log[max(0, len(log)-8000):])
	}
}
