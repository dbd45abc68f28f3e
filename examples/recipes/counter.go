// Package recipes holds short functions from the manual, which you can copy into your program.
package recipes

import (
	"context"
	"time"

	"github.com/kvonce/kvonce/client"
)

// Count adds 1 to a counter and returns its new value. The counter expires one window after its
// first increment. The window must be positive, because a TTL of 0 never expires.
func Count(ctx context.Context, c *client.Client, key string, window time.Duration) (int64, error) {
	r, err := c.Txn().If(client.Absent(key)).
		Then(client.OpPut(key, []byte("1"), client.TTL(window))).
		Else(client.OpIncrement(key, 1)). // keeps the expiry time
		Commit(ctx)
	if err != nil {
		return 0, err
	}
	if r.Succeeded {
		return 1, nil
	}
	return r.Ops[0].Number, nil
}
