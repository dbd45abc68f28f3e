package node

import (
	"log/slog"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/server/health"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestWarningsAreLoggedWithoutFlooding(t *testing.T) {
	var out strings.Builder
	log, logged, start := slog.New(slog.NewTextHandler(&out, nil)), loggedWarnings{}, time.Now()
	logs := func(after time.Duration, message string, exhausted bool) bool {
		out.Reset()
		logged.report(log, []health.Warning{{Name: "quota", Message: message, Exhausted: exhausted}}, start.Add(after))
		return strings.Contains(out.String(), message)
	}
	require.True(t, logs(0, "80%", false))
	require.False(t, logs(time.Second, "90%", false))
	require.True(t, logs(2*time.Second, "100%", true))
	require.False(t, logs(3*time.Second, "100%", true))
	require.True(t, logs(2*warningInterval, "100%", true))
}

func TestMemoryUsageIsMeasuredAgainstTheLowestLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 60))
	data := make([]byte, 16<<20)
	runtime.GC()
	usage := memoryUsage()
	runtime.KeepAlive(data)
	require.GreaterOrEqual(t, usage.Used, uint64(len(data)))
	require.Less(t, usage.Limit, uint64(1<<60), "GOMEMLIMIT exceeds the machine's memory")

	debug.SetMemoryLimit(int64(usage.Limit / 2))
	require.Equal(t, usage.Limit/2, memoryUsage().Limit)
}

func TestGRPCHealthFollowsReadiness(t *testing.T) {
	slow.Test(t)
	c := newNetCluster(t, 2)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	await := func(want healthv1.HealthCheckResponse_ServingStatus) {
		t.Helper()
		require.Eventually(t, func() bool {
			out, err := healthv1.NewHealthClient(c.nodes[0].conn).Check(t.Context(), &healthv1.HealthCheckRequest{})
			return err == nil && out.GetStatus() == want
		}, testTimeout, 20*time.Millisecond)
	}
	await(healthv1.HealthCheckResponse_SERVING)
	require.NoError(t, c.halt(c.nodes[1]))
	await(healthv1.HealthCheckResponse_NOT_SERVING)
}

func TestQuotaUsageIsReportedInStatusAndLogged(t *testing.T) {
	t.Parallel()
	c := newNetCluster(t, 1)
	m, log := c.nodes[0], &lockedbuffer.Buffer{}
	m.config.Settings[fsm.InboxRecords], m.config.Logger = 5, slog.New(slog.NewTextHandler(log, nil))
	c.start(m)
	c.ready(m)
	k := c.open()
	for i, want := range []string{"", "", "", "inbox_records is 80% used (4 of 5)", "inbox_records is 100% used (5 of 5)"} {
		_, err := k.Consumer("c").Process(t.Context(), client.Message{Key: strconv.Itoa(i)}, nil)
		require.NoError(t, err)
		warnings := m.node.Service().Describe().GetWarnings()
		if want == "" {
			require.Empty(t, warnings)
			continue
		}
		require.Len(t, warnings, 1)
		require.Contains(t, warnings[0].GetMessage(), want)
		require.Eventually(t, func() bool { return strings.Contains(log.String(), want) }, testTimeout, 20*time.Millisecond)
	}
	_, err := k.SetSettings(t.Context(), map[string]uint64{"inbox_records": 100})
	require.NoError(t, err)
	require.Empty(t, m.node.Service().Warnings())
	require.NotZero(t, m.node.Service().Stats().Memory.Limit)
}
