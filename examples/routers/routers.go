// Package routers mounts the Idempotency-Key middleware in net/http, chi, Echo and Gin.
//
// In each function, keys is an idempotent.Middleware, and routes adds the application's handlers.
package routers

import (
	"crypto/subtle"
	"net/http"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	chimiddleware "github.com/go-chi/chi/v5/middleware"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"
)

// wrapper lets the tests compare each mounting with and without the middleware.
type wrapper interface {
	Wrap(http.Handler) http.Handler
}

func mountStandard(keys wrapper, timeout time.Duration, routes func(*http.ServeMux)) http.Handler {
	api := http.NewServeMux()
	routes(api)
	return authenticate(keys.Wrap(http.TimeoutHandler(api, timeout, "timed out")))
}

func mountChi(keys wrapper, timeout time.Duration, routes func(chi.Router)) http.Handler {
	api := chi.NewRouter()
	api.Use(chimiddleware.Recoverer, chimiddleware.BasicAuth("shop", passwords))
	api.Use(keys.Wrap, chimiddleware.Timeout(timeout))
	routes(api)
	return api
}

func mountEcho(keys wrapper, timeout time.Duration, routes func(*echo.Echo)) http.Handler {
	api := echo.New() // set your HTTPErrorHandler on both routers
	api.Use(echomiddleware.ContextTimeout(timeout))
	routes(api)
	front := echo.New()
	front.Use(echomiddleware.Recover(), echomiddleware.BasicAuth(validate))
	front.Any("/*", echo.WrapHandler(keys.Wrap(api)))
	return front
}

func mountGin(keys wrapper, timeout time.Duration, routes func(*gin.Engine)) http.Handler {
	api := gin.New()
	api.Use(writeErrors) // your middleware that responds to c.Errors
	routes(api)
	front := gin.New()
	front.Use(gin.Recovery(), gin.BasicAuth(passwords))
	front.Any("/*path", gin.WrapH(keys.Wrap(http.TimeoutHandler(api, timeout, "timed out"))))
	return front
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

func validate(_ *echo.Context, user, password string) (bool, error) {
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

// userOf is the middleware's Principal. It relies on the password check that has run before it.
func userOf(r *http.Request) string {
	user, _, _ := r.BasicAuth()
	return user
}
