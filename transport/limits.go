package transport

import "time"

// Limits of the client service.
const (
	// MaxMessageBytes bounds one gRPC message in either direction. gRPC ends the stream of a client that sends
	// more with ResourceExhausted, which leaves everything in flight on it unresolved: a client must check the
	// size of a frame before it sends it.
	MaxMessageBytes = 32 << 20

	// MaxInFlight bounds the requests of one session that were read and whose answers have not been handed to
	// gRPC. At the limit the session stops reading and flow control holds the client back.
	MaxInFlight = 4096

	// MaxOutboxBytes is the size of waiting answers at which a session stops reading, in bytes.
	MaxOutboxBytes = 8 << 20

	// MaxHeldBytes bounds the waiting answers of all sessions and calls of a connection, in bytes. Requests that were
	// let in while there was room can add up to more than MaxOutboxBytes; past this limit a read is refused
	// with BUSY, and any other answer ends its session or call. Brief answers have 8 MiB more.
	MaxHeldBytes = 2 * MaxMessageBytes

	// FrameBytes is the size that a frame of several answers stays below, in bytes. A larger answer has a frame
	// of its own.
	FrameBytes = 1 << 20

	// HelloTimeout is how long a session waits for the hello of its client.
	HelloTimeout = 10 * time.Second

	// SaveStallTimeout is how long a caller may take no part of a backup. Its state is held in memory meanwhile.
	SaveStallTimeout = 2 * time.Minute

	// StallTimeout is how long gRPC may take over one frame while the session has no room for more requests. Then
	// the session ends. A connection whose client takes nothing for so long ends when there is no room for more answers, or when the kernel
	// can't send.
	StallTimeout = 30 * time.Second

	// ConnectionTimeout is how long a client's connection may take up to the end of the HTTP/2 handshake.
	ConnectionTimeout = 5 * time.Second

	// DefaultMaxConnections is the default for ServerOptions.MaxConnections.
	DefaultMaxConnections = 10_000

	// MaxStreams bounds the streams and calls that are open at the same time on one connection. Clients have the next ones wait.
	MaxStreams = 1024

	// MaxHeaderBytes bounds the headers of a stream or call. gRPC clients know it, and refuse what is longer themselves.
	MaxHeaderBytes = 16 << 10

	// FrameTimeout is how long a message may take from its first byte to its last, and a second more for each 64 KiB. Then its stream or call
	// ends with DeadlineExceeded.
	FrameTimeout = 30 * time.Second

	// MaxParts bounds the messages and strings in one request, of which an operation of a transaction has two. A session refuses a request with
	// more as REQUEST_TOO_LARGE, and a call ends with ResourceExhausted.
	MaxParts = 1 << 17

	// MaxConnectionBytes is what the messages of one connection can hold in memory: requests until they are answered, and answers until the client
	// takes them.
	MaxConnectionBytes = smallBytes + largeBytes + MaxParts*partBytes + MaxHeldBytes + briefBytes

	// MaxStreamBytes is what each open stream or call can hold on top of that: its headers, a window of requests, one that is decoded, and
	// the answers that gRPC takes before it has the sender wait, which are 64 KiB and one more.
	MaxStreamBytes = MaxHeaderBytes + 3*windowBytes + fewParts*partBytes
)

const (
	// windowBytes is how much of a stream may come before somebody reads it; gRPC takes no less. connectionWindow is for all streams, and
	// bounds no memory, as gRPC opens it again at once.
	windowBytes      = 64 << 10
	connectionWindow = 16 << 20
	// slowestClient is what FrameTimeout goes by, in bytes per second.
	slowestClient = 64 << 10
)

// responseOverhead is what a waiting response is charged for beside its encoding, so that a great many small ones
// can't hold much more memory than MaxOutboxBytes says.
const responseOverhead = 256

// limits are the constants above as a session uses them; tests make them smaller.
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
		responseBytes: MaxMessageBytes - 64<<10, // Call sends a welcome beside it
		helloTimeout:  HelloTimeout,
		stallTimeout:  StallTimeout,
		frameTimeout:  FrameTimeout,
		saveTimeout:   SaveStallTimeout,
	}
}
