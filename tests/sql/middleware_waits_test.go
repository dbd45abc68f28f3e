package integration

import (
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func TestMiddlewareDuplicatesHoldNoConnection(t *testing.T) {
	onEach(t, serverDialects, testDuplicatesHoldNoConnection)
}

func TestCitusMiddleware(t *testing.T) {
	b := newCitusBank(t)
	b.distribute()
	testDuplicatesHoldNoConnection(t, b.bank)
}

// Each instance has room for one more handler, and gets 30 duplicates of three running requests.
func testDuplicatesHoldNoConnection(t *testing.T, b *bank) {
	local, remote := middlewareOn(b.openOn(b.poolOf(5))), middlewareOn(b.openOn(b.poolOf(1)))
	paused, want := newPausedHandler(t), map[<-chan reply]reply{}
	for _, m := range payments(3) {
		want[b.serve(local.Wrap(paused)).start(m)] = created
	}
	b.awaitCount(&paused.started, 3)
	for i, m := range []sqlidempotent.Middleware{local, remote} {
		var arrivals atomic.Int64
		e := b.serve(counted(&arrivals, m.Wrap(creditAnd(respondCreated))))
		for n := range 30 {
			want[e.start(payment(n%3))] = replayed
		}
		b.awaitCount(&arrivals, 30)
		require.Equal(t, created, e.post(payment(3+i)))

		m.Wait = 10 * time.Millisecond
		b.serve(m.Wrap(paused)).post(payment(0)).requireProblem(t, 503, "IN_PROGRESS", "unknown")
	}
	paused.resume()
	for replies, expected := range want {
		require.Equal(t, expected, <-replies)
	}
	b.requireBalances(payments(5)...)
}

func TestMiddlewareAppliesSimultaneousCopiesOnceAtEveryIsolationLevel(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		for i, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
			var instances []*endpoint
			for range 3 {
				m := middlewareOn(b.open(sqlinbox.WithIsolation(level)))
				instances = append(instances, b.serve(m.Wrap(creditAnd(respondCreated))))
			}
			var copies []<-chan reply
			for n := range 30 {
				copies = append(copies, instances[n%3].start(payment(i)))
			}
			for _, replies := range copies {
				require.Equal(t, http.StatusCreated, (<-replies).status, level)
			}
		}
		b.requireBalances(payments(3)...)
	})
}

// MySQL's probe ends in a rollback, which must keep the isolation level and leave no snapshot.
func TestMiddlewareDoesNotChangeWhatAHandlerReads(t *testing.T) {
	onEach(t, []sqlinbox.Dialect{sqlinbox.MySQL}, func(t *testing.T, b *bank) {
		for level, want := range map[sql.IsolationLevel]string{sql.LevelDefault: "11", sql.LevelReadCommitted: "12"} {
			m := middlewareOn(b.open(sqlinbox.WithIsolation(level)))
			e := b.serve(m.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				for _, balance := range []int{1, 2} {
					b.exec(fmt.Sprint("UPDATE accounts SET balance = ", balance))
					row := sqlidempotent.Tx(r.Context()).QueryRowContext(r.Context(), "SELECT MAX(balance) FROM accounts")
					assert.NoError(t, row.Scan(&balance))
					fmt.Fprint(w, balance)
				}
			})))
			require.Equal(t, want, e.post(payment(int(level))).body)
		}
	})
}

func TestMiddlewareTakesNoConnectionForAnUnfinishedUpload(t *testing.T) {
	onEach(t, allDialects[:1], func(t *testing.T, b *bank) {
		var arrivals atomic.Int64
		e := b.serve(counted(&arrivals, middlewareOn(b.openOn(b.poolOf(1))).Wrap(creditAnd(respondCreated))))
		for _, key := range []string{"", "Idempotency-Key: slow\r\n"} {
			conn, err := net.Dial("tcp", e.server.Listener.Addr().String())
			require.NoError(t, err)
			defer conn.Close()
			fmt.Fprint(conn, "PUT / HTTP/1.1\r\nHost: shop\r\nContent-Length: 9\r\n"+key+"\r\n0 1")
		}
		b.awaitCount(&arrivals, 2)
		require.Equal(t, created, e.post(payment(0)))
	})
}

func TestMiddlewareHandlerOutlivesItsCaller(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		ctx, disconnect := context.WithCancel(t.Context())
		defer disconnect()
		e := b.serve(http.HandlerFunc(func(w http.ResponseWriter, caller *http.Request) {
			m.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				disconnect()
				<-caller.Context().Done()
				creditAnd(respondCreated)(w, r)
			})).ServeHTTP(w, caller)
		}))
		require.Zero(t, e.send(ctx, http.MethodPost, payment(0)))
		require.Equal(t, replayed, e.post(payment(0)))
		b.requireBalances(payment(0))
	})
}

func TestMiddlewareDeadlineFreesTheKeyAndConnectionOfAStuckHandler(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.openOn(b.poolOf(1)))
		healthy := b.serve(m.Wrap(creditAnd(respondCreated)))
		m.Timeout = 10 * time.Millisecond
		stuck, resume := context.WithCancel(t.Context())
		var runs atomic.Int64
		first := b.serve(m.Wrap(counted(&runs, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			<-stuck.Done()
			_, err := sqlidempotent.Tx(r.Context()).ExecContext(t.Context(), "UPDATE accounts SET balance = 1")
			assert.ErrorIs(t, err, sql.ErrTxDone)
			respondCreated(w, r)
		})))).start(payment(0))
		b.awaitCount(&runs, 1)
		require.Equal(t, created, healthy.post(payment(0)))
		resume()
		(<-first).requireProblem(t, 503, "UNAVAILABLE", "refused")
		b.requireBalances(payment(0))
	})
}

func TestMiddlewareDeadlineEndsAStatementWithoutAContext(t *testing.T) {
	onEach(t, serverDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		m.Timeout = 200 * time.Millisecond
		const update = "UPDATE accounts SET balance = 1"
		e := b.serve(m.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = sqlidempotent.Tx(r.Context()).ExecContext(context.Background(), update)
		})))
		require.NoError(t, execute(b.begin(), update))
		e.post(payment(0)).requireProblem(t, 503, "UNAVAILABLE", "refused")
	})
}

// It could otherwise overwrite a later request of the same caller.
func TestMiddlewareDropsARequestThatWasAbandonedBeforeItsHandler(t *testing.T) {
	onEach(t, allDialects[:1], func(t *testing.T, b *bank) {
		ctx, disconnect := context.WithCancel(t.Context())
		disconnect()
		request := httptest.NewRequestWithContext(ctx, http.MethodPut, "/", bytes.NewReader(payment(0).Body))
		response := httptest.NewRecorder()
		middlewareOn(b.open()).Wrap(creditAnd(respondCreated)).ServeHTTP(response, request)
		require.Equal(t, 503, response.Code)
		b.requireBalances()
	})
}
