// Package protocol defines what `bench breadth` and its drivers send to each other.
//
// A driver is a process that calls one system through one interface. Its last argument is the
// system: kvonce or etcd. For each [Job] on standard input, it writes a [Report] to standard output,
// each as one line of JSON. It exits at the first error or wrong result.
package protocol

// Call is what a driver repeats.
type Call string

const (
	Put Call = "put"
	Get Call = "get" // must return the value
	// Txn puts Count keys atomically: the key itself, and the key followed by 1, 2 and so on.
	Txn  Call = "txn"
	Lock Call = "lock" // acquires and releases the lock that the key names
	// Watch opens a watch, puts the key, receives that event, and closes the watch.
	Watch Call = "watch"
	// GetAfterPut puts a new value and reads it back. Its latency is that of the read.
	GetAfterPut Call = "get-after-put"
	// Event puts a new value under an open watch. Its latency runs from the response to the event.
	Event Call = "event"
	// List, ListJSON and Count must find Count keys that start with the key. The first two also read
	// their values.
	List     Call = "list"
	ListJSON Call = "list-json"
	Count    Call = "count"
	Open     Call = "open"  // opens a client, puts the key, and closes the client
	Start    Call = "start" // runs a program that only prints its version
)

// Job is a call to repeat until Seconds have passed, or until it has been made MaxCalls times.
type Job struct {
	Call     Call   `json:"call"`
	Endpoint string `json:"endpoint"` // host:port
	// Follower is set if the endpoint is a follower, which the client must not bypass.
	Follower bool   `json:"follower"`
	Key      string `json:"key"`
	// ValueFile holds the value. In the job itself, a large value would take long to decode.
	ValueFile string  `json:"valueFile"`
	Count     int     `json:"count"`
	InFlight  int     `json:"inFlight"`
	Seconds   float64 `json:"seconds"`
	MaxCalls  int     `json:"maxCalls"`
	// PauseSeconds is the time to sleep before each call.
	PauseSeconds float64 `json:"pauseSeconds"`
}

// Report is the result of a job.
type Report struct {
	Calls         int     `json:"calls"`
	MedianSeconds float64 `json:"medianSeconds"`
	// CommandCPUSeconds is the CPU time of the programs that the driver ran. If there were any, they
	// are the client, and the driver's own CPU time does not count.
	CommandCPUSeconds float64 `json:"commandCPUSeconds"`
}
