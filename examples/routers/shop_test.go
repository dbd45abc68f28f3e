package routers

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	echov4 "github.com/labstack/echo/v4"
	"github.com/labstack/echo/v5"

	"github.com/kvonce/kvonce/client/idempotent"
	"github.com/kvonce/kvonce/client/sqlidempotent"
)

// shop is one application, with a handler in the style of each router.
type shop struct {
	runs   atomic.Int64
	joined executor // replaces Tx if it is set
}

var mountings = map[string]func(*shop, wrapper, time.Duration) http.Handler{
	"standard": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountStandard(keys, timeout, func(api *http.ServeMux) { api.Handle("/charges/{outcome}", s) })
	},
	"chi": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountChi(keys, timeout, func(api chi.Router) { api.Handle("/charges/{outcome}", s) })
	},
	"echo": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountEcho(keys, timeout, func(api *echo.Echo) { api.Any("/charges/:outcome", s.serveEcho) })
	},
	"gin": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountGin(keys, timeout, func(api *gin.Engine) { api.Any("/charges/:outcome", s.serveGin) })
	},
	"echo4": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountEcho4(keys, timeout, func(api *echov4.Echo) { api.Any("/charges/:outcome", s.serveEcho4) })
	},
	"two-echos": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountTwoEchos(keys, timeout, func(api *echo.Echo) { api.Any("/charges/:outcome", s.serveEcho) })
	},
	"two-gins": func(s *shop, keys wrapper, timeout time.Duration) http.Handler {
		return mountTwoGins(keys, timeout, func(api *gin.Engine) { api.Any("/charges/:outcome", s.serveGin) })
	},
}

// charge returns the status to respond with, which is 0 for none.
func (s *shop) charge(ctx context.Context, w http.ResponseWriter, outcome string) (int, error) {
	s.runs.Add(1)
	if err := s.record(ctx, outcome); err != nil {
		return 0, err
	}
	switch outcome {
	case "failed", "commit-and-fail":
		return 0, errors.New("the bank hung up")
	case "unavailable":
		idempotent.NothingDone(ctx)
	case "finally-declined":
		sqlidempotent.CommitRejection(ctx)
	case "short":
		w.Header().Set("Content-Length", "1000")
	case "hijack":
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			return 0, conn.Close()
		}
	case "null": // as from a JSON helper that always writes a body
		w.WriteHeader(http.StatusNoContent)
		if _, err := io.WriteString(w, "null"); err != nil {
			http.Error(w, "internal error", http.StatusInternalServerError)
		}
	case "empty-write":
		w.WriteHeader(http.StatusNoContent)
		if _, err := w.Write(nil); err != nil {
			panic(err)
		}
	case "truncated":
		_, _ = io.WriteString(w, "cha")
		panic("bug")
	case "abort":
		panic(http.ErrAbortHandler)
	case "panic":
		panic("bug")
	case "slow":
		<-ctx.Done()
		return 0, ctx.Err()
	case "late":
		<-ctx.Done()
		return http.StatusCreated, nil
	case "stream":
		_, _ = io.WriteString(w, "event")
		if err := http.NewResponseController(w).Flush(); err != nil {
			panic(err)
		}
	}
	return statuses[outcome], nil
}

var statuses = map[string]int{"paid": 201, "short": 201, "hijack": 201, "commit": 201, "empty": 204,
	"declined": 402, "finally-declined": 402, "limited": 429, "unavailable": 503}

// record inserts a row if the SQL middleware has given the request a transaction.
func (s *shop) record(ctx context.Context, outcome string) error {
	tx, exec := sqlidempotent.Tx(ctx), s.joined
	if tx == nil {
		return nil
	}
	if exec == nil {
		exec = executorOf(tx.ExecContext)
	}
	ctx = context.WithoutCancel(ctx) // On a busy machine, a brief deadline could pass before the insert.
	err := exec(ctx, "INSERT INTO charges VALUES (100)")
	if err == nil && strings.HasPrefix(outcome, "commit") {
		err = exec(ctx, "COMMIT")
	}
	return err
}

type executor func(ctx context.Context, statement string) error

func executorOf[Result any](exec func(context.Context, string, ...any) (Result, error)) executor {
	return func(ctx context.Context, statement string) error {
		_, err := exec(ctx, statement)
		return err
	}
}

func (s *shop) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch status, err := s.charge(r.Context(), w, r.PathValue("outcome")); {
	case errors.Is(err, context.DeadlineExceeded): // The timeout middleware responds.
	case err != nil:
		http.Error(w, "internal error", http.StatusInternalServerError)
	case status != 0:
		w.WriteHeader(status)
		_, _ = io.WriteString(w, http.StatusText(status))
	}
}

func (s *shop) serveEcho(c *echo.Context) error {
	switch status, err := s.charge(c.Request().Context(), c.Response(), c.Param("outcome")); {
	case status == 0:
		return err
	case status == http.StatusNoContent:
		return c.NoContent(status)
	case status >= http.StatusBadRequest:
		return echo.NewHTTPError(status, "not charged")
	default:
		return c.JSON(status, "charged")
	}
}

func (s *shop) serveGin(c *gin.Context) {
	switch status, err := s.charge(c.Request.Context(), c.Writer, c.Param("outcome")); {
	case errors.Is(err, context.DeadlineExceeded): // The timeout middleware responds.
	case err != nil:
		_ = c.Error(err)
	case status == http.StatusCreated:
		c.JSON(status, c.MustGet(gin.AuthUserKey))
	case status != 0:
		c.Status(status) // Gin writes it after all middleware has returned.
	}
}
