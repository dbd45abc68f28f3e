package workload

import "time"

// Call is the way in which a job uses the client.
type Call int

// The calls.
const (
	Handle Call = iota
	HandleLeased
	Batch
	Run
	Put
	Failover // sequential puts, of which the slowest is reported
)

// The Kafka topics of a job that uses [Run].
const (
	Topic           = "payments"
	DeadLetterTopic = "payments-dead"
)

// Job is the input of the driver program.
type Job struct {
	Endpoints []string
	Pinned    bool // the client follows no redirect
	Call      Call
	InFlight  int           // messages
	Requests  int           // Batch divides the messages in flight among this many requests
	Duration  time.Duration // Run ends with its backlog instead
	Broker    string        // the address of Kafka
	Backlog   int64         // the number of records in Topic
	Profile   string        // a file for the CPU profile, or empty
}

// Report is the output of the driver program.
type Report struct {
	Deliveries, Distinct int64
	Elapsed              time.Duration
	P99                  time.Duration // of a call; not with Run and Failover
	Slowest              time.Duration // only with Failover
}
