// Package routers mounts the Idempotency-Key middleware in net/http, chi, Echo and Gin.
//
// In each function, keys is a sqlidempotent.Middleware or an idempotent.Middleware, and routes adds
// the application's handlers. The SQL middleware has its own Timeout, so it needs no other deadline.
package routers

import (
	"context"
	"crypto/subtle"
	"errors"
	"net/http"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	chimiddleware "github.com/go-chi/chi/v5/middleware"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"
	"golang.org/x/time/rate"

	"github.com/kvonce/kvonce/client/kvgin"
	"github.com/kvonce/kvonce/examples/routers/echo5"
)

// wrapper lets the tests compare each mounting with and without the middleware.
type wrapper interface {
	Wrap(http.Handler) http.Handler
}

func mountStandard(keys wrapper, timeout time.Duration, routes func(*http.ServeMux)) http.Handler {
	api := http.NewServeMux()
	routes(api)
	return limitRate(authenticate(keys.Wrap(withDeadline(api, timeout))))
}

func mountChi(keys wrapper, timeout time.Duration, routes func(chi.Router)) http.Handler {
	api := chi.NewRouter()
	api.Use(chimiddleware.Recoverer, limitRate, chimiddleware.BasicAuth("shop", passwords))
	api.Use(keys.Wrap, chimiddleware.Timeout(timeout))
	routes(api)
	return api
}

func mountEcho(keys wrapper, timeout time.Duration, routes func(*echo.Echo)) http.Handler {
	api := echo.New()
	api.Use(echomiddleware.Recover(), echomiddleware.BasicAuth(validate))
	api.Use(echo5.Middleware(keys), echomiddleware.ContextTimeout(timeout))
	routes(api)
	return limitRate(api)
}

func mountGin(keys wrapper, timeout time.Duration, routes func(*gin.Engine)) http.Handler {
	api := gin.New()
	api.Use(gin.Recovery(), gin.BasicAuth(passwords))
	api.Use(kvgin.Middleware(keys), ginDeadline(timeout), writeErrors) // writeErrors is your middleware for c.Errors
	routes(api)
	return limitRate(api)
}

// withDeadline waits for the handler, unlike http.TimeoutHandler. It responds with 504 for one that
// gives up silently, which would otherwise count as a success.
func withDeadline(next http.Handler, timeout time.Duration) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		next.ServeHTTP(w, r.WithContext(ctx))
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			w.WriteHeader(http.StatusGatewayTimeout) // has no effect if the handler has responded
		}
	})
}

// ginDeadline is like withDeadline, but runs before Gin turns silence into a 200.
func ginDeadline(timeout time.Duration) gin.HandlerFunc {
	return func(c *gin.Context) {
		ctx, cancel := context.WithTimeout(c.Request.Context(), timeout)
		defer cancel()
		c.Request = c.Request.WithContext(ctx)
		c.Next()
		if errors.Is(ctx.Err(), context.DeadlineExceeded) && !c.Writer.Written() && c.Writer.Status() == http.StatusOK {
			c.Status(http.StatusGatewayTimeout)
		}
	}
}

// limiter stands for the application's rate limiter, which usually counts each caller separately.
var limiter = rate.NewLimiter(10_000, 10_000)

func limitRate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !limiter.Allow() {
			http.Error(w, "too many requests", http.StatusTooManyRequests)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func writeErrors(c *gin.Context) {
	c.Next()
	if len(c.Errors) > 0 && !c.Writer.Written() {
		c.JSON(http.StatusInternalServerError, gin.H{"error": "internal error"})
	}
}

// passwords stands for the application's user database.
var passwords = map[string]string{"ada": "ada-password", "bob": "bob-password"}

func isValid(user, password string) bool {
	want, ok := passwords[user]
	return ok && subtle.ConstantTimeCompare([]byte(password), []byte(want)) == 1
}

func validate(c *echo.Context, user, password string) (bool, error) {
	c.Set("user", user)
	return isValid(user, password), nil
}

func authenticate(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); !isValid(user, password) {
			w.Header().Set("WWW-Authenticate", `Basic realm="shop"`)
			http.Error(w, "unauthorized", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// userOf is the middleware's Principal. It verifies the password itself, because each router keeps
// the authenticated user in another place. The middleware rejects an empty principal.
func userOf(r *http.Request) string {
	user, password, _ := r.BasicAuth()
	if !isValid(user, password) {
		return ""
	}
	return user
}
