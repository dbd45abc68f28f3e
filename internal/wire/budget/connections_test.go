package budget

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"
)

// A client retries on the connection that it has, so that must get the slot that a new one would get.
func TestSpareConnectionTakesTheSlotOfAnIdleOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pool Connections
		port := bufconn.Listen(1)
		listener := pool.Listen(port, 1)
		accept := func() *Conn {
			go func() { _, _ = port.Dial() }()
			conn, err := listener.Accept()
			require.NoError(t, err)
			return conn.(*Conn)
		}
		regular, spare := accept(), accept()
		regular.Begin(false)
		time.Sleep(minIdle)
		require.True(t, spare.Spare())
		regular.End(false)
		require.True(t, spare.Spare())
		time.Sleep(minIdle)
		require.False(t, spare.Spare())
		require.EqualValues(t, 1, pool.evicted.Load())
	})
}
