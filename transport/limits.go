package transport

import "time"

// Limits of the client service.
const (
	// MaxMessageBytes limits the size of one gRPC message in either direction. A larger message
	// closes the stream with ResourceExhausted and leaves the stream's requests unresolved, so
	// check the size before sending.
	MaxMessageBytes = 32 << 20

	// maxInFlight limits the number of requests in flight per session. A request is in flight until
	// its response has been passed to gRPC. At the limit, the session stops reading and flow
	// control applies backpressure.
	maxInFlight = 4096

	// maxOutboxBytes is the total size of queued responses at which a session stops reading.
	maxOutboxBytes = 8 << 20

	// MaxHeldBytes limits the total size of a connection's queued responses. This second limit is
	// needed because the responses to requests that were already accepted can exceed
	// maxOutboxBytes. Above the limit, a read fails with BUSY, and any other response causes its
	// session or call to be closed. Responses of up to 256 bytes may exceed the limit by 8 MiB in
	// total.
	MaxHeldBytes = 2 * MaxMessageBytes

	// frameBytes limits the size of a frame that holds several responses. A response above this
	// size gets its own frame.
	frameBytes = 1 << 20

	// helloTimeout is how long a session waits for the client's Hello.
	helloTimeout = 10 * time.Second

	// SaveStallTimeout is how long a client may pause while reading a backup. A backup in progress
	// pins state in memory.
	SaveStallTimeout = 2 * time.Minute

	// stallTimeout is how long a client may pause reading. After this time, the server closes the
	// client's session if its queue is full. The server also closes the connection if its memory
	// budget is exhausted or its socket cannot send.
	stallTimeout = 30 * time.Second

	// connectionTimeout bounds connection setup, including the HTTP/2 handshake. It restarts after
	// a TLS handshake has waited in the node's queue.
	connectionTimeout = 5 * time.Second

	// DefaultMaxConnections is the default for ServerOptions.MaxConnections.
	DefaultMaxConnections = 10_000

	// maxStreams limits the concurrent streams and calls per connection. Clients queue any
	// additional streams and calls.
	maxStreams = 1024

	// maxHeaderBytes limits the size of the headers of a stream or call. gRPC clients also enforce
	// this limit.
	maxHeaderBytes = 16 << 10

	// frameTimeout limits the time to receive one message, and is extended by 1 second per 64 KiB.
	// When the time is exceeded, the stream or call fails with DeadlineExceeded.
	frameTimeout = 30 * time.Second

	// maxParts limits the number of parts (nested messages and strings) in a request. A transaction
	// operation has two parts. Above the limit, a session responds with REQUEST_TOO_LARGE, and a
	// call fails with ResourceExhausted.
	maxParts = 1 << 17

	// maxConnectionBytes is a connection's memory budget for pending requests and unread responses.
	// Each open stream or call needs additional memory: headers, a flow-control window, one decoded
	// request, and gRPC's send buffer of 64 KiB plus one response.
	maxConnectionBytes = smallBytes + largeBytes + maxParts*partBytes + MaxHeldBytes + smallResponseReserve
)

const (
	// windowBytes is the flow-control window of a stream: the amount of data that a client can send
	// before the server reads it. The value is gRPC's minimum. connectionWindow is the window that
	// all streams share. That window does not limit memory, because gRPC replenishes it
	// immediately.
	windowBytes      = 64 << 10
	connectionWindow = 16 << 20
	// minClientRate is the slowest upload rate that frameTimeout allows for, in bytes per second.
	minClientRate = 64 << 10
)

// responseOverhead is the number of bytes counted for each queued response in addition to its
// encoded size, so that many small responses cannot use much more memory than maxOutboxBytes.
const responseOverhead = 256

// limits holds the limits that sessions enforce. They default to the constants above; tests lower
// them.
type limits struct {
	inFlight      int
	queuedBytes   int
	heldBytes     int
	frameBytes    int
	responseBytes int
	helloTimeout  time.Duration
	stallTimeout  time.Duration
	frameTimeout  time.Duration
	saveTimeout   time.Duration
}

func defaultLimits() limits {
	return limits{
		inFlight:      maxInFlight,
		queuedBytes:   maxOutboxBytes,
		heldBytes:     MaxHeldBytes,
		frameBytes:    frameBytes,
		responseBytes: MaxMessageBytes - 64<<10, // Leave space for the Welcome message that the Call RPC adds.
		helloTimeout:  helloTimeout,
		stallTimeout:  stallTimeout,
		frameTimeout:  frameTimeout,
		saveTimeout:   SaveStallTimeout,
	}
}
