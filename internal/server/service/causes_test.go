package service_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestFastLoadRaisesOneWarning(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s, stop := watchedService(t, c, service.Identity{})
		defer stop()
		setSetting(t, c, "inbox_records", 10_000)
		setSetting(t, c, "inbox_bytes", 2<<20)
		setSetting(t, c, "inbox_consumer_records", 9000)
		setSetting(t, c, "inbox_consumer_bytes", 3<<20)
		for i := range 120 {
			require.Equal(t, kvoncev1.Code_OK, processMessage(c, "orders", i).Code)
			time.Sleep(time.Second)
		}
		warnings := s.Describe().GetWarnings()
		require.Len(t, warnings, 1)
		require.Equal(t, "inbox_bytes_full_soon", warnings[0].GetName())
		require.Regexp(t, `inbox_bytes \(\d% of 2 MiB used\) will be full in .*kvclient capacity.*also affects `+
			`inbox_consumer_records, inbox_records, inbox_consumer_bytes$`, warnings[0].GetMessage())

		all := s.Stats().Warnings
		require.Len(t, all, 8, "alerts may refer to any name in the metric")
		require.Regexp(t, `inbox_bytes \(about \d{3} MiB of 2 MiB\)`, fmt.Sprint(all))
	})
}
