package health

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// forecastAfter samples a simulated node, and returns its last warnings and whether it ever had any.
func forecastAfter(d time.Duration, at func(second uint64) capacitySample) (last string, ever bool) {
	f, start := forecaster{}, time.Now()
	for elapsed := time.Duration(0); elapsed <= d; elapsed += sampleInterval {
		warnings := EveryWarning(forecastWarnings(f.update(sampleTime{wall: start.Add(elapsed)}, at(uint64(elapsed.Seconds())))))
		last, ever = fmt.Sprint(warnings), ever || len(warnings) > 0
	}
	return last, ever
}

func oneQuota(name string, used, limit uint64) []Quota {
	return []Quota{{Name: name, Usage: Usage{used, limit}}}
}

// steadyInbox finishes 200 messages per second.
func steadyInbox(limit uint64, retention time.Duration, diskFree uint64) func(uint64) capacitySample {
	sized := func(records uint64) []Quota {
		return append(oneQuota("inbox_records", records, limit), oneQuota("inbox_bytes", 332*records, 1000*limit)...)
	}
	return func(second uint64) capacitySample {
		level := 200 * uint64(retention.Seconds())
		return capacitySample{used: sized(min(200*second, level)), projected: sized(level),
			disk: DiskSpace{Free: diskFree, Total: 2 * diskFree}}
	}
}

func TestForecastReportsWhenAResourceIsFull(t *testing.T) {
	const twoWeeks = 14 * 24 * time.Hour
	for _, c := range []struct {
		after time.Duration
		at    func(uint64) capacitySample
		want  string
	}{
		{2 * time.Minute, steadyInbox(12e6, twoWeeks, 10e9), `^\[{inbox_records_filling .* full in 16 hours`},
		{11 * time.Hour, steadyInbox(12e6, twoWeeks, 10e9), `^\[{inbox_records_full_soon .* full in 5 hours`},
		{2 * time.Minute, steadyInbox(1e9, twoWeeks, 20e9), `^\[{disk_filling .* full in ([7-9]|1\d) days`},
		{66 * time.Minute, func(s uint64) capacitySample { // The traffic starts after an idle hour.
			return capacitySample{used: oneQuota("inbox_entities", 200*(max(s, 3600)-3600), 250_000), entityRetention: twoWeeks}
		}, `^\[{inbox_entities_full_soon .* full in 14 minutes`},
		{2 * time.Minute, func(s uint64) capacitySample { // An earlier backfill has not expired yet.
			return capacitySample{used: oneQuota("inbox_records", 11.9e6+9*s, 12e6),
				projected: oneQuota("inbox_records", 10.9e6, 12e6)}
		}, `^\[{inbox_records_full_soon .* full in 3 hours`},
		{2 * time.Minute, func(s uint64) capacitySample { // A consumer reaches its share long before the limit.
			used := oneQuota("inbox_memory_bytes", 6.9e6+9*s, 8e6)
			used[0].holder = holder{"orders", used[0].Used}
			return capacitySample{used: used}
		}, `^\[{inbox_memory_bytes_full_soon .* full in 3 hours`},
		{40 * time.Minute, func(s uint64) capacitySample {
			return capacitySample{disk: DiskSpace{Free: 20e9 - s*1e6, Total: 30e9, Minimum: 1e9}}
		}, `^\[{disk_full_soon .* full in 4 hours`},
	} {
		last, _ := forecastAfter(c.after, c.at)
		require.Regexp(t, c.want, last)
	}
}

func TestForecastIgnoresGrowthThatDoesNotLast(t *testing.T) {
	for name, at := range map[string]func(uint64) capacitySample{
		"records expire in time": steadyInbox(1e6, time.Hour, 10e9),
		"entities expire in time": func(s uint64) capacitySample {
			return capacitySample{used: oneQuota("inbox_entities", 50*min(s, 3600), 250_000), entityRetention: time.Hour}
		},
		"one import": func(s uint64) capacitySample {
			return capacitySample{used: oneQuota("key_space_bytes", 1e6*(min(max(s, 600), 660)-600), 100e6)}
		},
		"no limit": func(s uint64) capacitySample { return capacitySample{used: oneQuota("inbox_consumer_bytes", s, 0)} },
		"the log is compacted": func(s uint64) capacitySample {
			return capacitySample{disk: DiskSpace{Free: 2e9 - s%600*500_000, Total: 10e9}}
		},
	} {
		_, ever := forecastAfter(3*time.Hour, at)
		require.False(t, ever, name)
	}
}

// Short processes stay registered for the default TTL, so their number levels off after it.
func TestOnlyLastingGrowthOfTheRegistryIsForecast(t *testing.T) {
	const perSecond, ttl = 9, 300
	registry := func(clients uint64) capacitySample {
		used := append(oneQuota("max_clients", clients, 50_000), oneQuota("total_answer_bytes", 144*clients, 64<<20)...)
		return capacitySample{used: used}
	}
	for _, start := range []uint64{0, 200, 500, 6000} {
		_, ever := forecastAfter(2*time.Hour, func(second uint64) capacitySample {
			return registry(perSecond * min(max(second, start)-start, ttl))
		})
		require.False(t, ever, "the processes start after %d s", start)
	}
	leak, _ := forecastAfter(30*time.Minute, func(second uint64) capacitySample { return registry(perSecond * second) })
	require.Contains(t, leak, "max_clients_full_soon")
}
