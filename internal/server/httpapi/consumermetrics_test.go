package httpapi

import (
	"net/http"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
)

func TestAnyConsumerNameGetsItsOwnSeries(t *testing.T) {
	long := strings.Repeat("€", 341)
	names := []string{"payments", "cobranças", "\xff", "\xfe", `\xff`, `"\xff"`, "a\nb", "\x1b[2J", otherConsumers,
		`"(other)"`, long + "a", long + "b"}
	stats := service.ConsumerStats{Calls: map[string]service.CallCounts{}}
	for _, name := range names {
		stats.Backlogs = append(stats.Backlogs, service.Backlog{Consumer: name, Pending: 3})
		stats.Calls[name] = service.CallCounts{}
	}
	status, body := httpGet(t, stubNode{consumers: stats}, "/metrics")
	require.Equal(t, http.StatusOK, status, body)
	require.Equal(t, len(names)+1, strings.Count(body, "\nkvonce_consumer_pending{"))
	require.Equal(t, len(names)+1, strings.Count(body, "\nkvonce_consumer_calls_total{"))
	require.Contains(t, body, `kvonce_consumer_pending{consumer="cobranças"} 3`)
	require.NotContains(t, body, "\x1b")
	require.NotContains(t, body, long)
	problems, err := promlint.New(strings.NewReader(body)).Lint()
	require.NoError(t, err)
	require.Empty(t, problems)
}
