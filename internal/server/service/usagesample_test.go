package service_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/server/service"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// watchedService returns a Service that samples the leader's usage until the returned stop function
// is called.
func watchedService(t *testing.T, c *Cluster, self service.Identity) (s *service.Service, stop func()) {
	self.ID = c.Leader().ID
	s = service.New(self, nil)
	s.Start(c.Leader().Replica, nil)
	ctx, stop := context.WithCancel(t.Context())
	go s.WatchUsage(ctx)
	synctest.Wait()
	return s, stop
}

func setSetting(t *testing.T, c *Cluster, name string, value uint64) {
	out := c.Leader().Do(transport.Caller{}, unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_SetSettings{
		SetSettings: &kvoncev1.SetSettings{Settings: []*kvoncev1.SetSettings_Setting{{Name: name, Value: value}}}}}))
	require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)
}

func processMessage(c *Cluster, consumer string, n int) *kvoncev1.Response {
	call := keyedWrite(strconv.Itoa(n), "x").GetCall()
	call.Consumer = []byte(consumer)
	return c.Leader().Do(transport.Caller{}, unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: call}}))
}

func warningsByName(s *service.Service) map[string]string {
	all := map[string]string{}
	for _, w := range s.Warnings() {
		all[w.Name] = w.Message
	}
	return all
}

func TestPerCallerQuotasProduceWarningsAndRejectRequests(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s, stop := watchedService(t, c, service.Identity{})
		defer stop()
		require.Equal(t, kvoncev1.Code_OK, processMessage(c, "quiet", 0).Code)
		for i := range 4 {
			require.Equal(t, kvoncev1.Code_OK, processMessage(c, "busy", i).Code)
			require.Equal(t, kvoncev1.Code_OK, c.Leader().Service.Process(t.Context(), keyedWrite(strconv.Itoa(i), "x")).Code)
		}
		time.Sleep(10 * time.Second)
		require.Empty(t, s.Warnings())

		setSetting(t, c, "inbox_consumer_records", 4)
		setSetting(t, c, "http_key_records", 5)
		warnings := warningsByName(s)
		require.Len(t, warnings, 2)
		require.Contains(t, warnings["inbox_consumer_records"], `of consumer "busy" is 100% used (4 of 4)`)
		require.Contains(t, warnings["http_key_records"], "is 80% used (4 of 5)")
		require.Contains(t, processMessage(c, "busy", 4).Message, "inbox quota exceeded (inbox_consumer_records=4)")
	})
}

func TestFewRunsOfAJobAreNotProjectedOverTenYears(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s, stop := watchedService(t, c, service.Identity{Placement: func() *kvoncev1.Sizing { return &kvoncev1.Sizing{} }})
		defer stop()
		tenYears := &kvoncev1.Spans{RetentionMs: uint64((3650 * 24 * time.Hour).Milliseconds())}
		declare := &kvoncev1.InboxCall{Consumer: []byte("job"),
			Kind: &kvoncev1.InboxCall_SetConsumer{SetConsumer: &kvoncev1.SetConsumer{Spans: tenYears}}}
		out := c.Leader().Do(transport.Caller{}, unregistered(&kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: declare}}))
		require.Equal(t, kvoncev1.Code_OK, out.Code, out.Message)

		require.Equal(t, kvoncev1.Code_OK, processMessage(c, "orders", 0).Code)
		for i := range 30 {
			require.Equal(t, kvoncev1.Code_OK, processMessage(c, "job", i).Code)
		}
		for range 90 {
			time.Sleep(time.Second)
			require.Empty(t, s.Warnings())
		}
		status, err := s.Status(t.Context(), &kvoncev1.StatusRequest{})
		require.NoError(t, err)
		require.EqualValues(t, (14 * 24 * time.Hour).Milliseconds(), status.GetSizing().GetRetentionMs(),
			"kvclient capacity must not plan for ten years")

		for i := range 1000 {
			require.Equal(t, kvoncev1.Code_OK, processMessage(c, "job", 30+i).Code)
		}
		time.Sleep(20 * time.Second)
		require.Contains(t, warningsByName(s), "inbox_records_projected")
	})
}

func TestWarningAppearsWhenCurrentRateWillExceedQuota(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s, stop := watchedService(t, c, service.Identity{Placement: func() *kvoncev1.Sizing { return &kvoncev1.Sizing{} }})
		defer stop()
		setSetting(t, c, "inbox_records", 1_000_000)
		for i := range 90 { // 1 message/s for 14 days is 1.2 million records
			require.Equal(t, kvoncev1.Code_OK, processMessage(c, "orders", i).Code)
			if i < 55 {
				require.Empty(t, s.Warnings())
			}
			time.Sleep(time.Second)
		}
		warnings := warningsByName(s)
		require.Len(t, warnings, 1)
		require.Regexp(t, `will exceed quota inbox_records \(about 1\.[23] million of 1 million\)`, warnings["inbox_records_projected"])
		require.InEpsilon(t, 1_209_600, s.Stats().Projected[0].Used, 0.05)
		status, err := s.Status(t.Context(), &kvoncev1.StatusRequest{})
		require.NoError(t, err)
		projected := map[string]uint64{}
		for _, q := range status.GetSizing().GetQuotas() {
			projected[q.GetName()] = q.GetProjected()
		}
		require.InEpsilon(t, 1_209_600, projected["inbox_records"], 0.05, "kvclient capacity needs the projection")

		time.Sleep(time.Minute)
		require.Empty(t, s.Warnings(), "the average rate has dropped")
	})
}

func TestSizingOmitsABenchmarkButWarningsCountIt(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		s, stop := watchedService(t, c, service.Identity{Placement: func() *kvoncev1.Sizing { return &kvoncev1.Sizing{} }})
		defer stop()
		sizing := func() map[string]uint64 {
			status, err := s.Status(t.Context(), &kvoncev1.StatusRequest{})
			require.NoError(t, err)
			values := map[string]uint64{"retention": status.GetSizing().GetRetentionMs()}
			for _, q := range status.GetSizing().GetQuotas() {
				values[q.GetName()] = q.GetUsed()
			}
			delete(values, "inbox_consumers") // The plan does not use it.
			return values
		}
		require.Equal(t, kvoncev1.Code_OK, processMessage(c, "orders", 0).Code)
		time.Sleep(10 * time.Second)
		before := sizing()
		require.EqualValues(t, 1, before["inbox_consumer_records"])

		setSetting(t, c, "inbox_retention_ms", uint64(time.Minute.Milliseconds())) // for new consumers
		setSetting(t, c, "inbox_records", 10)
		for i := range 8 {
			require.Equal(t, kvoncev1.Code_OK, processMessage(c, capacity.BenchmarkConsumer, i).Code)
		}
		require.Contains(t, warningsByName(s)["inbox_records"], "9 of 10")
		for second := range 90 { // The records appear in the samples, and expire.
			require.Equal(t, before, sizing(), "after %d s", second)
			time.Sleep(time.Second)
		}
	})
}

func TestLowDiskSpaceProducesWarning(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		var free, total atomic.Uint64
		s, stop := watchedService(t, c, service.Identity{Disk: func() (uint64, uint64) { return free.Load(), total.Load() }})
		defer stop()
		require.Empty(t, s.Warnings(), "the disk's size is unknown")

		free.Store(2 << 30)
		total.Store(1 << 40)
		time.Sleep(10 * time.Second)
		require.Empty(t, s.Warnings(), "a nearly full large disk has enough space")
		require.EqualValues(t, 2<<30, s.Describe().GetStorage().GetDiskFreeBytes())

		free.Store(100 << 20)
		time.Sleep(10 * time.Second)
		require.Contains(t, warningsByName(s)["disk_space"], "100 MiB free, but the node needs 512 MiB")
	})
}
