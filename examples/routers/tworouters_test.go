package routers

import (
	"net/http"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"
)

// Services have copied these mountings from a released manual, so they must keep working unchanged.

func mountTwoEchos(keys wrapper, timeout time.Duration, routes func(*echo.Echo)) http.Handler {
	api := echo.New() // set your HTTPErrorHandler on both routers
	api.Use(echomiddleware.ContextTimeout(timeout))
	routes(api)
	front, protected := echo.New(), keys.Wrap(api)
	front.Use(echomiddleware.Recover())
	front.Any("/*", func(c *echo.Context) error {
		c.Request().Pattern = "" // otherwise all routes can share one scope for keys
		protected.ServeHTTP(c.Response(), c.Request())
		return nil
	}, echomiddleware.BasicAuth(validate))
	return limitRate(front)
}

func mountTwoGins(keys wrapper, timeout time.Duration, routes func(*gin.Engine)) http.Handler {
	api := gin.New()
	api.Use(ginDeadline(timeout), writeErrors) // writeErrors is your middleware for c.Errors
	api.Use(func(c *gin.Context) { c.Set(gin.AuthUserKey, userOf(c.Request)) })
	routes(api)
	front := gin.New()
	front.Use(gin.Recovery())
	resetStatus := func(c *gin.Context) { c.Status(http.StatusOK) } // NoRoute presets 404
	front.NoRoute(gin.BasicAuth(passwords), resetStatus, gin.WrapH(keys.Wrap(api)))
	return limitRate(front)
}
