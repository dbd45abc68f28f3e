package kvgin_test

import (
	"net/http"

	"github.com/gin-gonic/gin"

	"github.com/kvonce/kvonce/client/kvgin"
	"github.com/kvonce/kvonce/client/sqlidempotent"
	"github.com/kvonce/kvonce/client/sqlinbox"
)

func Example() {
	var inbox *sqlinbox.Inbox // from sqlinbox.Open
	keys := sqlidempotent.Middleware{Inbox: inbox, Principal: func(r *http.Request) string {
		return kvgin.Context(r).GetString(gin.AuthUserKey)
	}}
	router := gin.Default()
	router.Use(gin.BasicAuth(gin.Accounts{"ada": "secret"}), kvgin.Middleware(keys))
	router.POST("/charges", func(c *gin.Context) {
		if _, err := sqlidempotent.Tx(c).ExecContext(c, "INSERT INTO charges VALUES (100)"); err != nil {
			_ = c.Error(err) // rolls back
			return
		}
		c.Status(http.StatusCreated)
	})
}
