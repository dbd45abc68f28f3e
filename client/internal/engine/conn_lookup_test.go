package engine_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/fake"
)

// The resolver puts the family that works first, and trying the other could take 250 ms.
func TestClientDialsThePreferredAddressFamilyFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var wrong atomic.Int64
		ports := &fake.BusyPorts{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			if strings.HasPrefix(addr, "[") {
				wrong.Add(1)
			}
			return f.Dial(ctx, addr)
		}}
		for range 20 {
			c := f.open(WithDialOptions(ports.Dialer()), WithEndpoints(fake.HostName(0, f.Nodes[0].Addr, "[::1]:4101")))
			require.NoError(t, put(testCtx(t), c, "k"))
		}
		require.Zero(t, wrong.Load())
	})
}
