package endpoints

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

// The faults hit transfers between accounts 0 and 1. Other transfers use accounts 2 and 3.
const ledgerAccounts = 4

// ledger runs two instances of the service, and knows every request that was sent to them.
type ledger struct {
	*database
	cutter    *commitCutter
	service   service
	addresses []string
	processes map[string]*exec.Cmd // by address
	log       lockedbuffer.Buffer

	mu      sync.Mutex
	callers []*caller
	reports map[checkpoint][]report
	holds   map[checkpoint]context.Context
}

type checkpoint struct {
	key string
	at  stage
}

type report struct{ instance, detail string }

func startLedger(t *testing.T, dialect sqlinbox.Dialect, through access) *ledger {
	l := &ledger{database: startDatabase(t, dialect), processes: map[string]*exec.Cmd{},
		reports: map[checkpoint][]report{}, holds: map[checkpoint]context.Context{}}
	l.db.SetMaxIdleConns(0) // A crash would break them.
	require.NoError(t, sqloutbox.CreateSchema(t.Context(), l.db, dialect))
	l.createAccounts(t, ledgerAccounts)
	l.exec(t, "CREATE TABLE entries (receipt text)")
	receiver := httptest.NewServer(http.HandlerFunc(l.receiveReport))
	t.Cleanup(receiver.Close)
	l.service = service{Database: l.address, Access: through, Test: receiver.URL}
	if l.server != nil {
		l.cutter = startCommitCutter(t, l.socket)
		l.service.Database = l.through(l.cutter.addr)
	}
	base := freeport.Block(t)
	l.addresses = []string{freeport.Address(base + 1), freeport.Address(base + 2)}
	t.Cleanup(func() { l.stop(t) })
	for _, addr := range l.addresses {
		l.startInstance(t, addr)
	}
	return l
}

func (l *ledger) stop(t *testing.T) {
	for addr := range l.processes {
		l.killInstance(t, addr)
	}
	if t.Failed() {
		t.Logf("the log of the instances:\n%s", l.log.String())
	}
}

func (l *ledger) startInstance(t *testing.T, addr string) {
	l.service.Listen = addr
	settings, err := json.Marshal(l.service)
	require.NoError(t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env, cmd.Stderr = append(os.Environ(), instanceVariable+"="+string(settings), "GORACE=halt_on_error=1"), &l.log
	_, err = cmd.StdinPipe() // The instance exits when it is closed.
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	l.processes[addr] = cmd
	require.Eventually(t, func() bool {
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	}, patience, poll)
}

func (l *ledger) killInstance(t *testing.T, addr string) {
	assert.NoError(t, l.processes[addr].Process.Kill())
	assert.ErrorContains(t, l.processes[addr].Wait(), "killed", "the instance had already exited")
	delete(l.processes, addr)
}

func (l *ledger) receiveReport(_ http.ResponseWriter, r *http.Request) {
	point := checkpoint{r.FormValue("key"), stage(r.FormValue("stage"))}
	l.mu.Lock()
	l.reports[point] = append(l.reports[point], report{r.FormValue("instance"), r.FormValue("detail")})
	hold := l.holds[point]
	l.mu.Unlock()
	if hold != nil {
		<-hold.Done()
	}
}

func (l *ledger) reported(key string, at stage) []report {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.reports[checkpoint{key, at}])
}

// send starts a caller. Callers take turns in the instance that they try first.
func (l *ledger) send(t *testing.T, body transfer, attemptTimeout time.Duration) *caller {
	c := &caller{transfer: body, instances: slices.Clone(l.addresses), done: make(chan struct{})}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.callers = append(l.callers, c); len(l.callers)%2 == 0 {
		slices.Reverse(c.instances)
	}
	go func() {
		defer close(c.done)
		c.response, c.err = c.send(t.Context(), attemptTimeout)
	}()
	return c
}

// heldRequest waits in an instance until it is released.
type heldRequest struct {
	*caller
	instance string
	release  func()
}

// sendUntil starts a caller, and returns when its request has reached the stage.
func (l *ledger) sendUntil(t *testing.T, at stage, body transfer, attemptTimeout time.Duration) heldRequest {
	hold, release := context.WithCancel(t.Context())
	l.mu.Lock()
	l.holds[checkpoint{body.Key, at}] = hold
	l.mu.Unlock()
	c := l.send(t, body, attemptTimeout)
	require.Eventually(t, func() bool { return len(l.reported(body.Key, at)) > 0 }, patience, poll)
	return heldRequest{c, l.reported(body.Key, at)[0].instance, release}
}

// startTraffic sends other transfers, which a fault hits at arbitrary points.
func (l *ledger) startTraffic(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var senders sync.WaitGroup
	for sender := range 3 {
		senders.Go(func() {
			for i := 1; ctx.Err() == nil; i++ {
				key := fmt.Sprintf("other-%d-%d-%s", sender, i, t.Name())
				<-l.send(t, transfer{Key: key, From: 2, To: 3, Cents: i}, patience).done
				time.Sleep(50 * time.Millisecond)
			}
		})
	}
	return func() {
		cancel()
		senders.Wait()
	}
}

// audit compares the database with the responses that the callers have received.
func (l *ledger) audit(t *testing.T) {
	receipts, balances := map[string]string{}, make([]int, ledgerAccounts)
	for _, c := range l.callers {
		c.awaitSuccess(t)
		if _, duplicate := receipts[c.Key]; !duplicate {
			receipts[c.Key] = c.response.body
			balances[c.From] -= c.Cents
			balances[c.To] += c.Cents
		}
		require.Equal(t, response{http.StatusCreated, "/transfers/" + receipts[c.Key], receipts[c.Key]}, c.response)
	}
	sorted := func(query string) []string { return slices.Sorted(slices.Values(column[string](t, l.database, query))) }
	want := slices.Sorted(maps.Values(receipts))
	require.Equal(t, want, sorted("SELECT receipt FROM entries"), "entries")
	require.Equal(t, want, sorted("SELECT body FROM kvonce_outbox_events"), "events")
	require.Equal(t, balances, column[int](t, l.database, "SELECT cents FROM accounts ORDER BY id"), "balances")
	require.Equal(t, slices.Repeat([]string{"done"}, len(want)), sorted("SELECT state FROM kvonce_inbox_messages"), "states")
}
