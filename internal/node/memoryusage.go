package node

import (
	"math"
	"runtime/metrics"
	"sync"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/kvonce/kvonce/internal/service"
)

// systemMemory is the lower of the cgroup's limit and the machine's memory, as far as they are known.
var systemMemory = sync.OnceValue(func() uint64 {
	limit := uint64(math.MaxInt64) // how the Go runtime represents no limit
	for _, provider := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if n, err := provider(); err == nil && n > 0 {
			limit = min(limit, n)
		}
	}
	return limit
})

// memoryUsage compares the live heap with the lowest memory limit. Resident memory would mislead:
// the runtime lets garbage grow up to the limit.
func memoryUsage() service.Usage {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(samples)
	return service.Usage{Used: samples[0].Value.Uint64(), Limit: min(samples[1].Value.Uint64(), systemMemory())}
}
