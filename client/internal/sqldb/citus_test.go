package sqldb

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyAnUnreachableNodeIsDown(t *testing.T) {
	const failed = "connection to the remote node app@worker:5432 failed"
	const because = failed + " with the following error: "
	for text, want := range map[string]bool{
		failed: true,
		because + "FATAL:  the database system is starting up":                       true,
		because + "FATAL:  remaining connection slots are reserved":                  true,
		"could not establish any connections to the node worker:5432 after 30000 ms": true,
		"failure on connection marked as essential: worker:5432":                     true,

		because + "connection not open":                       false,
		because + "server closed the connection unexpectedly": false,
		"item 7 is marked as essential":                       false,
		"the connection to the remote node was refused":       false,
	} {
		assert.Equal(t, want, IsNodeDown(fmt.Errorf("cannot debit: %w", serverError(text))), text)
		for _, format := range []string{"ERROR: %s (SQLSTATE 08006)", "pq: %s"} { // as formatted with %v
			assert.Equal(t, want, IsNodeDown(fmt.Errorf("cannot debit: "+format, text)), text)
		}
		assert.False(t, IsNodeDown(errors.New(text)), text)
		assert.False(t, IsNodeDown(fmt.Errorf("cannot store the alert %q: %w", text, serverError("too long"))), text)
		assert.False(t, IsNodeDown(fmt.Errorf("ERROR: invalid input syntax: %q (SQLSTATE 22P02)", text)), text)
	}
}

type serverError string

func (e serverError) Error() string  { return string(e) }
func (serverError) SQLState() string { return "08006" }
