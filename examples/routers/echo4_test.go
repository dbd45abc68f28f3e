package routers

import (
	"io"
	"net/http"
	"time"

	"github.com/labstack/echo/v4"
	echomiddleware "github.com/labstack/echo/v4/middleware"

	"github.com/kvonce/kvonce/examples/routers/echo4"
)

func mountEcho4(keys wrapper, timeout time.Duration, routes func(*echo.Echo)) http.Handler {
	api := echo.New()
	api.Logger.SetOutput(io.Discard)
	api.Use(echomiddleware.Recover(), echomiddleware.BasicAuth(func(user, password string, c echo.Context) (bool, error) {
		c.Set("user", user)
		return isValid(user, password), nil
	}))
	api.Use(echo4.Middleware(keys), echomiddleware.ContextTimeout(timeout))
	routes(api)
	return limitRate(api)
}

func (s *shop) serveEcho4(c echo.Context) error {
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
