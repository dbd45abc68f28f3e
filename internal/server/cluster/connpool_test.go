package cluster

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClosedPoolOpensNoConnection(t *testing.T) {
	pool := newConnPool(nil)
	require.NoError(t, pool.Close())
	_, err := pool.get("n2")
	require.ErrorIs(t, err, net.ErrClosed)
}
