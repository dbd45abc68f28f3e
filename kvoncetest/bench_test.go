package kvoncetest

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// BenchmarkStart compares the time until three new nodes are ready with that of "kvnode local".
func BenchmarkStart(b *testing.B) {
	binary, basePort := clustertest.Build(b), freeport.Block(b)
	var inProcess, local time.Duration
	for b.Loop() {
		began := time.Now()
		cluster := Start(b, 3)
		inProcess += time.Since(began)
		cluster.close()
		local += timeLocalCluster(b, binary, basePort)
	}
	b.ReportMetric(float64(inProcess.Nanoseconds())/float64(b.N), "ns/op")
	b.ReportMetric(inProcess.Seconds()/local.Seconds(), "kvoncetest/local")
}

func timeLocalCluster(b *testing.B, binary string, basePort int) time.Duration {
	local := exec.Command(binary, "local", "--base-port", fmt.Sprint(basePort))
	local.Dir = b.TempDir()
	began := time.Now()
	require.NoError(b, local.Start())
	defer func() {
		require.NoError(b, local.Process.Signal(os.Interrupt))
		require.NoError(b, local.Wait())
	}()
	for node := 1; node <= 3; node++ {
		require.Eventually(b, func() bool {
			r, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/readyz", basePort+200+node))
			return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK
		}, timeout, pollInterval)
	}
	return time.Since(began)
}
