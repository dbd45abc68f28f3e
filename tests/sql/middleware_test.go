package integration

import (
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func respondWithBytes(n int) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		respondCreated(w, r)
		_, _ = w.Write(make([]byte, n))
	}
}

func decline(w http.ResponseWriter, r *http.Request) {
	sqlidempotent.CommitRejection(r.Context())
	w.WriteHeader(http.StatusPaymentRequired)
}

var failingResponses = map[string]struct {
	status  int
	logged  string
	respond http.HandlerFunc
}{
	"rejection":             {404, "", http.NotFound},
	"silence":               {500, "wrote no response", func(http.ResponseWriter, *http.Request) {}},
	"large body":            {500, "limit is 1 MiB", respondWithBytes(10 << 20)},
	"large with its header": {500, "limit is 1 MiB", respondWithBytes(sqlinbox.MaxResultBytes)},
	"failure after CommitRejection": {502, "", func(w http.ResponseWriter, r *http.Request) {
		sqlidempotent.CommitRejection(r.Context())
		w.WriteHeader(http.StatusBadGateway)
	}},
	"panic after a flush": {0, "bug", func(w http.ResponseWriter, r *http.Request) {
		respondCreated(w, r)
		w.(http.Flusher).Flush()
		panic("bug")
	}},
	"Goexit": {0, "", func(w http.ResponseWriter, r *http.Request) {
		respondCreated(w, r)
		runtime.Goexit()
	}},
	"late error": {500, "status 404 was written after status 201", func(w http.ResponseWriter, r *http.Request) {
		respondCreated(w, r)
		http.NotFound(w, r)
	}},
	"long body": {500, "Content-Length", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Length", "1")
		respondWithBytes(2)(w, r)
	}},
	"failed copy": {500, "body: timeout", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.Copy(w, iotest.TimeoutReader(strings.NewReader("cre")))
	}},
	"hijack": {500, "take over the connection", func(w http.ResponseWriter, r *http.Request) {
		_, _, _ = w.(http.Hijacker).Hijack()
		respondCreated(w, r)
	}},
	"lost transaction": {503, "the transaction ended", func(w http.ResponseWriter, r *http.Request) {
		_ = executeInRequest(r, "ROLLBACK")
		respondCreated(w, r)
	}},
}

func TestMiddlewareStoresNothingAfterAFailure(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		for name, c := range failingResponses {
			e := b.serve(m.Wrap(creditAnd(c.respond)))
			require.Equal(t, c.status, e.post(payment(0)).status, name)
			require.Contains(t, e.logs.String(), c.logged, name)
			require.Zero(t, b.rows("messages"), name)
		}
		e := b.serve(m.Wrap(creditAnd(respondCreated)))
		corrected := client.Message{Key: payment(0).Key, Body: payment(1).Body}
		require.Equal(t, []reply{created, replayed}, []reply{e.post(corrected), e.post(corrected)})
		e.post(payment(0)).requireProblem(t, 422, "IDEMPOTENCY_KEY_REUSED", "refused")
		require.Empty(t, e.logs.String())
		b.requireBalances(corrected)
	})
}

func TestMiddlewareHandlerCannotContinueAfterItsTransactionFailed(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		fatal := map[sqlinbox.Dialect]string{sqlinbox.Postgres: "INSERT INTO accounts VALUES (0, 0)",
			sqlinbox.MySQL: "ROLLBACK", sqlinbox.SQLite: "INSERT OR ROLLBACK INTO accounts VALUES (0, 0)"}
		got := b.serve(middlewareOn(b.open()).Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
			_ = executeInRequest(r, fatal[b.Dialect])
			_ = executeInRequest(r, "UPDATE accounts SET balance = 1")
			respondCreated(w, r)
		}))).post(payment(0))
		b.requireBalances()
		if b.Dialect == sqlinbox.Postgres {
			got.requireProblem(t, 500, "INTERNAL", "refused")
		} else {
			got.requireProblem(t, 503, "UNAVAILABLE", "unknown")
		}
	})
}

func TestMiddlewarePanicIsNoSuccessIfRecoveryWritesNothing(t *testing.T) {
	onEach(t, allDialects[2:], func(t *testing.T, b *bank) {
		panics := middlewareOn(b.open()).Wrap(creditAnd(failingResponses["panic after a flush"].respond))
		e := b.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			assert.Panics(t, func() { panics.ServeHTTP(w, r) })
		}))
		require.Equal(t, 500, e.post(payment(0)).status)
	})
}

func TestMiddlewareRetryFindsOutAboutALostCommit(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		for i, cut := range []string{cutBeforeCommit, cutAfterCommit} {
			var runs atomic.Int64
			ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
				Got1xxResponse: func(int, textproto.MIMEHeader) error { return errors.New("sent before the commit") }})
			b.serve(m.Wrap(counted(&runs, creditAnd(func(w http.ResponseWriter, r *http.Request) {
				assert.NoError(t, executeInRequest(r, cut))
				w.WriteHeader(http.StatusEarlyHints)
				respondCreated(w, r)
				w.(http.Flusher).Flush()
			})))).send(ctx, http.MethodPost, payment(i)).requireProblem(t, 503, "UNAVAILABLE", "unknown")
			require.EqualValues(t, 1, runs.Load())
			require.Equal(t, []reply{created, replayed}[i], b.serve(m.Wrap(creditAnd(respondCreated))).post(payment(i)))
		}
		b.requireBalances(payments(2)...)
	})
}

func TestMiddlewareReplayWaitsForTheStandby(t *testing.T) {
	skipWithoutDatabase(t, serverDialects)
	t.Parallel()
	for _, dialect := range serverDialects {
		t.Run(string(dialect), func(t *testing.T) {
			b := ownBank(t, dialect)
			b.exec("CREATE TABLE probe (n integer)", "INSERT INTO probe VALUES (0)")
			e := b.serve(middlewareOn(b.open()).Wrap(creditAnd(respondCreated)))
			for _, want := range []reply{created, replayed} {
				b.requireCommitWaits(func() error {
					assert.Equal(t, want, e.post(payment(0)))
					return nil
				})
			}
		})
	}
}

func TestMiddlewareStoresLongKeysAndLargeResponses(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		m.Principal = func(*http.Request) string { return strings.Repeat("p", 50_000) }
		e := b.serve(m.Wrap(creditAnd(respondWithBytes(1_000_000))))
		for _, i := range []int{0, 1, 0} {
			require.Equal(t, 1_000_000, len(e.post(payment(i)).body))
		}
		m.KeyFunc = keyFromBody
		for i, size := range []int{2 << 20, 10 << 20} {
			webhook := b.serve(m.Wrap(creditAnd(respondWithBytes(size))))
			require.Equal(t, http.StatusCreated, webhook.post(payment(2+i)).status)
			require.Equal(t, replayed, webhook.post(payment(2+i)))
		}
		b.requireBalances(payments(4)...)
	})
}

func TestMiddlewareGivesAWriteWithoutAKeyATransaction(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		e := b.serve(m.Wrap(creditAnd(respondCreated)))
		require.Equal(t, []reply{created, created}, []reply{e.putWithoutKey(payment(0)), e.putWithoutKey(payment(0))})
		e.post(client.Message{}).requireProblem(t, 400, "IDEMPOTENCY_KEY_REQUIRED", "not_applied")
		require.Equal(t, 404, b.serve(m.Wrap(creditAnd(http.NotFound))).putWithoutKey(payment(1)).status)

		// Like a deadlock, the statement undoes the credit, and the handler does not notice.
		got := b.serve(m.Wrap(creditAnd(func(w http.ResponseWriter, r *http.Request) {
			_ = executeInRequest(r, choose(b.Dialect == sqlinbox.Postgres, "SELECT 1/0", "ROLLBACK"))
			respondCreated(w, r)
		}))).putWithoutKey(payment(2))
		if b.Dialect == sqlinbox.Postgres {
			got.requireProblem(t, 500, "INTERNAL", "refused")
		} else {
			got.requireProblem(t, 503, "UNAVAILABLE", "unknown")
		}
		require.Zero(t, b.rows("messages"))
		b.requireBalances(payment(0), payment(0))
	})
}

func TestMiddlewareLeavesSafeAndSkippedRequestsAlone(t *testing.T) {
	onEach(t, allDialects[2:], func(t *testing.T, b *bank) {
		m := middlewareOn(b.open())
		m.Skip = func(r *http.Request) bool { return r.Method == http.MethodPatch }
		e := b.serve(m.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			tx := sqlidempotent.Tx(r.Context())
			_, canEnd := tx.(driver.Tx)
			fmt.Fprint(w, tx != nil, sqlidempotent.Key(r.Context()) != "", canEnd)
		})))
		require.Equal(t, "false false false", e.send(t.Context(), http.MethodGet, payment(0)).body)
		require.Equal(t, "false false false", e.send(t.Context(), http.MethodPatch, payment(0)).body)
		require.Equal(t, "true true false", e.putWithoutKey(payment(0)).body)
		require.Equal(t, "true true false", e.post(payment(0)).body)
	})
}

func TestMiddlewareWarnsOfAHandlerThatIgnoresItsTransaction(t *testing.T) {
	onEach(t, allDialects[2:], func(t *testing.T, b *bank) {
		e := b.serve(middlewareOn(b.open()).Wrap(http.HandlerFunc(respondCreated)))
		require.Equal(t, []reply{created, created}, []reply{e.post(payment(0)), e.post(payment(1))})
		require.Equal(t, 1, strings.Count(e.logs.String(), "without using its transaction"))
	})
}

func TestNestedMiddlewareSharesOneTransaction(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		outer := middlewareOn(b.openOn(b.poolOf(1)))
		twice := b.serve(outer.Wrap(outer.Wrap(creditAnd(respondCreated))))
		require.Equal(t, []reply{created, replayed, created},
			[]reply{twice.post(payment(0)), twice.post(payment(0)), twice.putWithoutKey(payment(1))})

		inner := outer
		inner.KeyFunc = keyFromBody
		failsLater := b.serve(outer.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			inner.Wrap(creditAnd(respondCreated)).ServeHTTP(w, r)
			panic(http.ErrAbortHandler)
		})))
		require.Zero(t, failsLater.putWithoutKey(payment(2)))
		require.Equal(t, 402, b.serve(outer.Wrap(inner.Wrap(creditAnd(decline)))).putWithoutKey(payment(3)).status)
		e := b.serve(outer.Wrap(inner.Wrap(creditAnd(respondCreated))))
		require.Equal(t, []reply{created, replayed, {status: 402, replayed: true}},
			[]reply{e.putWithoutKey(payment(2)), e.putWithoutKey(payment(2)), e.putWithoutKey(payment(3))})
		require.Empty(t, twice.logs.String()+e.logs.String())

		inner = outer
		inner.Timeout *= 2
		e = b.serve(outer.Wrap(inner.Wrap(http.NotFoundHandler())))
		require.Equal(t, 404, e.post(payment(4)).status)
		require.Contains(t, e.logs.String(), "mounted twice")
		b.requireBalances(payments(4)...)
	})
}

func TestMiddlewareDeletesExpiredKeys(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		e := b.serve(middlewareOn(b.open(sqlinbox.WithRetention(time.Millisecond))).Wrap(creditAnd(respondCreated)))
		for _, m := range payments(2) {
			require.Equal(t, created, e.post(m))
			b.await("the cleanup", func() bool {
				time.Sleep(50 * time.Millisecond)
				return e.putWithoutKey(m) == created && b.rows("messages") == 0
			})
		}
	})
}

func TestMiddlewareFindsAKeyInTheLegacyFormat(t *testing.T) {
	onEach(t, allDialects, func(t *testing.T, b *bank) {
		inbox, keys := b.open(), []string{"3:ada,4:POST,8:/credits,9:payment-0,"}
		_, err := inbox.ImportKeys(t.Context(), keys, inboxfile.ImportOptions{})
		require.NoError(t, err)
		e := b.serve(middlewareOn(inbox).Wrap(creditAnd(respondCreated)))
		for i := range 3 { // Later requests use prepared statements.
			e.post(payment(0)).requireProblem(t, 410, "ANSWER_GONE", "unknown")
			require.Equal(t, created, e.post(payment(i+1)))
		}
		b.requireBalances(payments(4)[1:]...)
	})
}
