package regression

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/workload"
)

// row is one load of the benchmark.
type row struct {
	name, title string
	call        workload.Call
	inFlight    int
	backlog     int           // Kafka's records for each second of the duration
	roundTrip   time.Duration // added between the client and the leader
}

var allRows = []row{
	{"batch256", "Batches, 256 in flight", workload.Batch, 256, 0, 0},
	{"batch1000", "Batches, 1,000 in flight", workload.Batch, 1000, 0, 0},
	{"kafka", "`Run` from Kafka, concurrency 256", workload.Run, 256, 10_000, 0},
	{"kafka64", "`Run` from Kafka, default concurrency", workload.Run, 64, 10_000, 0},
	{"kafka1", "`Run` from Kafka, one message at a time", workload.Run, 1, 400, 0},
	{"distant", "`Run` from Kafka, 20 ms round trip", workload.Run, 64, 2000, 20 * time.Millisecond},
	{"single1", "`Handle`, one message at a time", workload.Handle, 1, 0, 0},
	{"single32", "`Handle`, 32 in flight", workload.Handle, 32, 0, 0},
	{"single256", "`Handle`, 256 in flight", workload.Handle, 256, 0, 0},
	{"single-distant", "`Handle`, 64 in flight, 20 ms round trip", workload.Handle, 64, 0, 20 * time.Millisecond},
	{"leased1", "`Handle` with a lease, one message at a time", workload.HandleLeased, 1, 0, 0},
	{"leased256", "`Handle` with a lease, 256 in flight", workload.HandleLeased, 256, 0, 0},
	{"put1", "One plain write at a time", workload.Put, 1, 0, 0},
	{"put256", "Plain writes, 256 in flight", workload.Put, 256, 0, 0},
	{"failover", "Failover", workload.Failover, 1, 0, 0},
}

// selectRows returns the rows with the given comma-separated names.
func selectRows(names string) (rows []row, err error) {
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(allRows, func(r row) bool { return r.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-rows: unknown row %q; see -help", name)
		}
		rows = append(rows, allRows[i])
	}
	return rows, nil
}

func (r row) needsKafka() bool { return r.call == workload.Run }
