package endpoints

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlinbox"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/sqlserver"
)

// Each fault holds a request at a known stage, so that it cannot miss.
var faults = []struct {
	name        string
	needsServer bool
	inject      func(*testing.T, *ledger, transfer)
}{
	{"crash-in-handler", true, crashDatabase(debited, http.StatusInternalServerError)},
	{"crash-before-commit", true, crashDatabase(written, http.StatusServiceUnavailable)},
	{"kill-before-commit", false, killInstance(written, 2)},
	{"kill-after-commit", false, killInstance(responding, 1)},
	{"lost-commit-response", true, loseCommitResponse},
	{"deadlock", true, deadlock},
	{"ignored-deadlock", true, ignoredDeadlock},
	{"simultaneous-duplicates", false, sendDuplicates},
	{"slow-handler", false, outlastCaller},
}

func TestLedger(t *testing.T) {
	slow.Test(t)
	for _, dialect := range dialects {
		t.Run(string(dialect), func(t *testing.T) { testLedger(t, dialect, throughTx) })
	}
}

func TestLedgerThroughJoin(t *testing.T) {
	slow.Test(t)
	for _, dialect := range dialects {
		t.Run(string(dialect), func(t *testing.T) { testLedger(t, dialect, throughJoin) })
	}
	t.Run("pgx", func(t *testing.T) { testLedger(t, sqlinbox.Postgres, throughPgx) })
}

func testLedger(t *testing.T, dialect sqlinbox.Dialect, through access) {
	t.Parallel()
	l := startLedger(t, dialect, through)
	for i, fault := range faults {
		if fault.needsServer && l.server == nil {
			continue
		}
		passed := t.Run(fault.name, func(t *testing.T) {
			stopTraffic := l.startTraffic(t)
			fault.inject(t, l, transfer{Key: "victim-" + fault.name, From: 0, To: 1, Cents: 100 << i})
			stopTraffic()
			l.audit(t)
		})
		if !passed {
			return // Every later audit would fail too.
		}
	}
	for _, c := range l.callers { // A late retry also gets the original response.
		l.send(t, c.transfer, patience).awaitSuccess(t)
	}
	l.audit(t)
}

// A network that drops packets closes no connection, and MySQL's driver then never returns from
// the COMMIT. That attempt must not block its retries forever.
func TestLedgerWithSilentCommit(t *testing.T) {
	slow.Test(t)
	for _, dialect := range []sqlinbox.Dialect{sqlinbox.Postgres, sqlinbox.MySQL} {
		t.Run(string(dialect), func(t *testing.T) {
			t.Parallel()
			l := startLedger(t, dialect, throughTx)
			l.stop(t)
			proxy := sqlserver.StartProxy(t, l.socket)
			l.service.Database = l.through(proxy.Addr)
			l.addresses = l.addresses[:1] // The retries must succeed in the same instance.
			l.startInstance(t, l.addresses[0])
			proxy.SilenceAt("insert into entries", "commit")
			victim := l.send(t, transfer{Key: "victim", From: 0, To: 1, Cents: 1}, 3*time.Second)
			require.Eventually(t, func() bool { return proxy.Silences() == 1 }, patience, poll)
			proxy.CloseSilent()
			l.audit(t)
			require.Len(t, l.reported(victim.Key, written), 2)
		})
	}
}

func crashDatabase(at stage, firstStatus int) func(*testing.T, *ledger, transfer) {
	return func(t *testing.T, l *ledger, body transfer) {
		victim := l.sendUntil(t, at, body, patience)
		l.server.Kill()
		victim.release()
		require.Eventually(t, func() bool {
			return len(l.reported(body.Key, arrived)) > 1 || slices.Contains(victim.attempts(), http.StatusCreated)
		}, patience, poll, "a retry must arrive during the outage")
		require.NoError(t, l.server.Start())
		victim.awaitSuccess(t)
		require.Equal(t, firstStatus, victim.attempts()[0])
	}
}

func killInstance(at stage, handlerRuns int) func(*testing.T, *ledger, transfer) {
	return func(t *testing.T, l *ledger, body transfer) {
		victim := l.sendUntil(t, at, body, patience)
		l.killInstance(t, victim.instance)
		victim.release()
		victim.awaitSuccess(t)
		require.Contains(t, victim.attempts(), noResponse)
		require.Len(t, l.reported(body.Key, written), handlerRuns)
		l.startInstance(t, victim.instance)
	}
}

func loseCommitResponse(t *testing.T, l *ledger, body transfer) {
	victim := l.sendUntil(t, debited, body, patience)
	l.cutter.cutAfter(body.Key)
	victim.release()
	victim.awaitSuccess(t)
	require.EqualValues(t, 1, l.cutter.cuts.Load())
	require.Equal(t, http.StatusServiceUnavailable, victim.attempts()[0])
	require.Len(t, l.reported(body.Key, debited), 1, "the first attempt has committed")
}

func deadlock(t *testing.T, l *ledger, body transfer) {
	back := transfer{Key: body.Key + "-back", From: body.To, To: body.From, Cents: 1, IgnoreErrors: body.IgnoreErrors}
	first, second := l.sendUntil(t, debited, body, patience), l.sendUntil(t, debited, back, patience)
	first.release()
	second.release()
	first.awaitSuccess(t)
	second.awaitSuccess(t)
	require.Regexp(t, "Deadlock found|deadlock detected", fmt.Sprint(l.reported(body.Key, failed), l.reported(back.Key, failed)))
	require.GreaterOrEqual(t, max(first.attempts()[0], second.attempts()[0]), http.StatusInternalServerError)
}

// After a deadlock, MySQL would commit each further statement of an unguarded transaction.
func ignoredDeadlock(t *testing.T, l *ledger, body transfer) {
	body.IgnoreErrors = true
	deadlock(t, l, body)
}

func sendDuplicates(t *testing.T, l *ledger, body transfer) {
	const copies = 30
	first := l.sendUntil(t, debited, body, patience)
	callers := []*caller{first.caller}
	for len(callers) < copies {
		callers = append(callers, l.send(t, body, patience))
	}
	require.Eventually(t, func() bool { return len(l.reported(body.Key, arrived)) >= copies }, patience, poll)
	if l.server != nil { // SQLite has only one writer.
		l.send(t, transfer{Key: "bystander", From: 2, To: 3, Cents: 1}, patience).awaitSuccess(t)
	}
	first.release()
	for _, c := range callers {
		c.awaitSuccess(t)
	}
	require.Len(t, l.reported(body.Key, debited), 1)
}

func outlastCaller(t *testing.T, l *ledger, body transfer) {
	victim := l.sendUntil(t, debited, body, 500*time.Millisecond)
	victim.awaitAttempts(t, len(victim.attempts())+3) // A retry has timed out in each instance too.
	victim.release()
	victim.awaitSuccess(t)
	require.Equal(t, noResponse, victim.attempts()[0])
	require.Len(t, l.reported(body.Key, debited), 1, "the handler must outlive its caller")
}
