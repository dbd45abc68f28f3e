package service_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The shortest retention is 1 minute, so this remedy is tested on a simulated clock.
func TestFullHTTPKeyQuotaIsRemediedByAShorterRetention(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	for quota, limit := range map[string]uint64{"http_key_records": 3, "http_key_bytes": 2000, "inbox_records": 4} {
		Run(t, 1, nil, func(t *testing.T, c *Cluster) {
			setSetting(t, c, quota, limit)
			write := func(i int) *kvoncev1.Response {
				return c.Leader().Service.Process(t.Context(), keyedWrite(strconv.Itoa(i), "x"))
			}
			rejected := 0
			for ; write(rejected).GetCode() == kvoncev1.Code_OK; rejected++ {
				require.Less(t, rejected, 100, "%s is never exceeded", quota)
			}
			time.Sleep(61 * time.Second)
			require.Equal(t, kvoncev1.Code_INBOX_FULL, write(rejected).GetCode())
			require.Contains(t, write(rejected).GetMessage(), quota)
			if strings.HasPrefix(quota, "http_") {
				require.Equal(t, kvoncev1.Code_OK, processMessage(c, "payments", 0).GetCode(), "consumers are not affected")
			}

			setSetting(t, c, "http_key_retention_ms", 60_000)
			require.Eventually(t, func() bool { return write(rejected).GetCode() == kvoncev1.Code_OK }, 10*time.Second, 100*time.Millisecond)
		})
	}
}
