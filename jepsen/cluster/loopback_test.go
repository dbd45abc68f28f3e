//go:build linux

package cluster

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestProbeThatWasNeverSentIsNotDelivered(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	closed, err := probeClose(ctx, l.Addr().String(), time.Minute)
	require.ErrorIs(t, err, context.Canceled)
	require.False(t, closed)
}
