package localadmin

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
)

func TestSocketWorksWithShortAndLongPaths(t *testing.T) {
	for _, name := range []string{"short", strings.Repeat("long", 50)} {
		t.Run(name[:4], func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), name)
			require.NoError(t, os.Mkdir(dir, 0o700))
			for range 2 { // the second run may find a stale socket
				l, err := Listen(dir)
				require.NoError(t, err)
				s := grpc.NewServer()
				healthv1.RegisterHealthServer(s, health.NewServer())
				served := make(chan error, 1)
				go func() { served <- s.Serve(l) }()
				conn, err := Dial(dir)
				require.NoError(t, err)
				out, err := healthv1.NewHealthClient(conn).Check(t.Context(), &healthv1.HealthCheckRequest{})
				require.NoError(t, err)
				require.Equal(t, healthv1.HealthCheckResponse_SERVING, out.GetStatus())
				require.NoError(t, conn.Close())
				s.Stop()
				require.NoError(t, <-served)
			}
		})
	}
}

func TestCallFailsWithoutListener(t *testing.T) {
	conn, err := Dial(t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	_, err = healthv1.NewHealthClient(conn).Check(t.Context(), &healthv1.HealthCheckRequest{})
	require.ErrorContains(t, err, Socket)
}

func TestSocketWorksWithoutProcFS(t *testing.T) {
	original := procFDDir
	t.Cleanup(func() { procFDDir = original })
	procFDDir = filepath.Join(t.TempDir(), "missing")
	TestSocketWorksWithShortAndLongPaths(t)
}
