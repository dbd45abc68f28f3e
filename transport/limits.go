package transport

import "time"

// Limits of the client service.
const (
	// MaxMessageBytes limits one gRPC message in either direction. A larger message closes the
	// stream with ResourceExhausted and leaves its requests unresolved, so check before sending.
	MaxMessageBytes = 32 << 20

	// MaxInFlight limits a session's requests whose responses have not been passed to gRPC. At the
	// limit, the session stops reading and flow control applies backpressure.
	MaxInFlight = 4096

	// MaxOutboxBytes is the total size of queued responses at which a session stops reading.
	MaxOutboxBytes = 8 << 20

	// MaxHeldBytes limits the queued responses of a connection, since requests already accepted can
	// exceed MaxOutboxBytes. Beyond it, a read fails with BUSY and any other response closes its
	// session or call. Responses of up to 256 bytes have an extra 8 MiB.
	MaxHeldBytes = 2 * MaxMessageBytes

	// FrameBytes limits a frame of several responses. A larger response gets its own frame.
	FrameBytes = 1 << 20

	// HelloTimeout is how long a session waits for the client's Hello.
	HelloTimeout = 10 * time.Second

	// SaveStallTimeout is how long a client may stop reading a backup, which pins state in memory.
	SaveStallTimeout = 2 * time.Minute

	// StallTimeout is how long a client may stop reading. After it, a session with a full queue is
	// closed, as is a connection whose memory budget is exhausted or whose socket cannot send.
	StallTimeout = 30 * time.Second

	// ConnectionTimeout bounds connection setup, including the HTTP/2 handshake.
	ConnectionTimeout = 5 * time.Second

	// DefaultMaxConnections is the default for ServerOptions.MaxConnections.
	DefaultMaxConnections = 10_000

	// MaxStreams limits concurrent streams and calls per connection. Clients queue further ones.
	MaxStreams = 1024

	// MaxHeaderBytes limits the headers of a stream or call. gRPC clients also enforce it.
	MaxHeaderBytes = 16 << 10

	// FrameTimeout, plus 1 second per 64 KiB, bounds the time to receive one message. After it, the
	// stream or call fails with DeadlineExceeded.
	FrameTimeout = 30 * time.Second

	// MaxParts limits the nested messages and strings in a request; a transaction operation has
	// two. Beyond it, a session responds with REQUEST_TOO_LARGE and a call with ResourceExhausted.
	MaxParts = 1 << 17

	// MaxConnectionBytes is a connection's memory budget for pending requests and unread responses.
	MaxConnectionBytes = smallBytes + largeBytes + MaxParts*partBytes + MaxHeldBytes + smallResponseReserve

	// MaxStreamBytes is the additional memory per open stream or call: headers, a flow-control
	// window, one decoded request, and gRPC's send buffer of 64 KiB plus one response.
	MaxStreamBytes = MaxHeaderBytes + 3*windowBytes + fewParts*partBytes
)

const (
	// windowBytes is the flow-control window of a stream: how much data a client can send before
	// the server reads it. It is gRPC's minimum. connectionWindow is shared by all streams. It does
	// not limit memory, because gRPC replenishes it immediately.
	windowBytes      = 64 << 10
	connectionWindow = 16 << 20
	// minClientRate is the slowest upload rate that FrameTimeout allows for, in bytes per second.
	minClientRate = 64 << 10
)

// responseOverhead is charged for each queued response in addition to its encoded size, so that
// many small responses cannot use much more memory than MaxOutboxBytes.
const responseOverhead = 256

// limits holds the limits that sessions enforce. They default to the constants above; tests lower
// them.
type limits struct {
	inFlight      int
	outboxBytes   int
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
		inFlight:      MaxInFlight,
		outboxBytes:   MaxOutboxBytes,
		heldBytes:     MaxHeldBytes,
		frameBytes:    FrameBytes,
		responseBytes: MaxMessageBytes - 64<<10, // leaves space for the welcome that Call adds
		helloTimeout:  HelloTimeout,
		stallTimeout:  StallTimeout,
		frameTimeout:  FrameTimeout,
		saveTimeout:   SaveStallTimeout,
	}
}
