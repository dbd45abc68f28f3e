package engine

import (
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Limits on the requests in flight on one stream.
const (
	// FrameBytes is the maximum size of a frame with more than one request. A node responds only
	// once a whole frame has arrived, so on a slow link a larger one would look like silence.
	FrameBytes = 256 << 10
	// maxInFlight limits the number of requests that await a response. A node stops reading from a
	// stream at twice this number.
	maxInFlight = 2048
	// maxInFlightBytes limits the total size of the requests in flight. A single request may exceed
	// the limit.
	maxInFlightBytes = 4 << 20
	// minBandwidth is the lowest expected connection speed in bytes per second. The more data is in
	// flight, the longer a node may take to respond.
	minBandwidth = 256 << 10
	// minDownloadBytes is more than pings and flow control account for between two checks.
	minDownloadBytes = 512
	// maxSlowdowns limits how often a stream halves minBandwidth.
	maxSlowdowns = 3
)

// stream is the engine's state for one gRPC stream, including the attempts in flight on it.
// Driver.mu guards it, except that addr, node, identity, welcomeTime, forwards and retiredCh do not
// change after the handshake.
type stream struct {
	addr, node string
	// identity is the registration that the stream's requests use, or nil if its handshake had no
	// client ID.
	identity *identity

	// pending holds the attempts in flight by tag, and bytes is the sum of their sizes. Tags count
	// up from 1 to lastTag.
	pending map[uint64]attempt
	lastTag uint64
	bytes   int
	// writes counts the pending attempts for which isWrite is true.
	writes int
	// writeLoad and otherLoad cover the calls from engine.writes and engine.others.
	writeLoad, otherLoad load

	// welcomeTime is the round trip of the stream's Hello message.
	welcomeTime time.Duration
	// authenticated reports that the node has accepted a request with this stream's token.
	authenticated bool
	// dial is the round of connection attempts that read the stream's credentials. See
	// engine.dials.
	dial uint64
	// forwards reports that the node can forward requests to the leader, and forwarding that the
	// client uses it that way. term is the highest Raft term in any response.
	forwards, forwarding bool
	term                 uint64
	// keepaliveInFlight reports that a keepalive is in flight, and probeTag is the tag of the last
	// one that was a probe. See probeDue.
	keepaliveInFlight bool
	probeTag          uint64
	// keepaliveSentAt is when the last keepalive was sent, and committedAt when one last succeeded.
	keepaliveSentAt, committedAt time.Time
	// retired reports that no more requests are sent on the stream, although responses may still
	// arrive. retiredCh is closed when retired is set.
	retired   bool
	retiredCh chan struct{}
	// waitingSince is the later of two times: when the last response arrived, and when a request
	// was last sent while no other request was in flight. Responses to probes do not count.
	waitingSince time.Time
	// checkedAt is the time of the last call to noteReceived, and downloadingAt that of the last
	// one that found a frame arriving slowly.
	checkedAt, downloadingAt time.Time
	// slowdowns is the most timeouts that any call had before it was sent on this stream. Each
	// doubles the time allowed for uploads, in case the link was slow rather than the node silent.
	slowdowns int
	// leaderlessSince is the time at which the node first reported that it has no usable leader. It
	// is zero if the node has a leader.
	leaderlessSince time.Time
	// served reports that a request has reached the log, and denied that the stream was retired to
	// read the credentials again. failure is set if the node is why the stream ended.
	served, denied bool
	failure        failureKind
}

// attempt is one transmission of a request that awaits its response.
type attempt struct {
	kind kind
	call *call // nil for a keepalive
	size int
	at   time.Time
	// transfer is the time that the attempt and those ahead of it would take at minBandwidth.
	transfer time.Duration
	// depth is the value of load.inFlight just after the attempt was sent.
	depth int
}

func (a attempt) isWrite() bool {
	return a.kind == kindWrite || a.kind == kindCancel || a.kind == kindUnregistered
}

// reachedLog reports whether the response shows that this attempt, rather than an earlier one,
// became a log entry.
func (a attempt) reachedLog(r *kvoncev1.Response) bool {
	return r.GetIndex() > 0 && !r.GetReplayed() && a.kind != kindRead
}

func newStream(addr, node string, id *identity) *stream {
	return &stream{
		addr:      addr,
		node:      node,
		identity:  id,
		pending:   make(map[uint64]attempt),
		retiredCh: make(chan struct{}),
	}
}

// retire stops new requests on the stream, which makes the client open another one.
func (s *stream) retire() {
	if !s.retired {
		s.retired = true
		close(s.retiredCh)
	}
}

// renewCredentials retires a stream whose credentials were rejected.
func (s *stream) renewCredentials() {
	s.denied = true
	s.retire()
}

// send records an attempt and returns its tag.
func (s *stream) send(sent attempt) uint64 {
	if len(s.pending) == 0 {
		s.waitingSince = sent.at
	}
	s.lastTag++
	s.bytes += sent.size
	if sent.isWrite() {
		s.writes++
	}
	sent.transfer = s.transferTime()
	if sent.call != nil {
		load := s.loadOf(sent.call)
		load.inFlight++
		sent.depth = load.inFlight
		sent.call.attempts.send()

		// The call's earlier timeouts may have come from a slow link, so allow more time for uploads.
		slowdowns := min(sent.call.timeouts, maxSlowdowns)
		s.slowdowns = max(s.slowdowns, slowdowns)

		isFirstAttempt := sent.call.sent.IsZero()
		if isFirstAttempt {
			sent.call.sent = sent.at
		}
	}
	s.pending[s.lastTag] = sent
	return s.lastTag
}

func (s *stream) loadOf(c *call) *load {
	if c.kind == kindWrite {
		return &s.writeLoad
	}
	return &s.otherLoad
}

// take removes and returns the attempt with the given tag.
func (s *stream) take(tag uint64, now time.Time) (attempt, bool) {
	sent, ok := s.pending[tag]
	delete(s.pending, tag)
	s.bytes -= sent.size
	if sent.call != nil {
		s.loadOf(sent.call).inFlight--
	}
	if ok && tag != s.probeTag {
		if sent.isWrite() {
			s.writes--
		}
		s.waitingSince = now
		linkIsFast := sent.transfer >= minSpeedSample && now.Sub(sent.at) < sent.transfer
		if linkIsFast {
			s.slowdowns = 0
		}
	}
	return sent, ok
}

// hasCapacity reports whether an attempt of this size may be sent now.
func (s *stream) hasCapacity(size int) bool {
	if len(s.pending) == 0 {
		return true // A single request may exceed maxInFlightBytes.
	}
	return len(s.pending) < maxInFlight && s.bytes+size <= maxInFlightBytes
}

// noteReceived takes the number of bytes that have arrived since its last call. If they completed
// no response, they belong to a large frame, which a new connection would only have to download
// again.
func (s *stream) noteReceived(bytes uint64, now time.Time) {
	if bytes >= minDownloadBytes && !s.waitingSince.After(s.checkedAt) {
		s.downloadingAt = now
	}
	s.checkedAt = now
}

// probeDue returns the time for the next probe, or the zero time if no write is pending. A probe is
// an early keepalive that tells a busy node from a dead one: it overtakes queued writes and large
// responses, but succeeds only if it is forwarded and committed.
func (s *stream) probeDue() time.Time {
	if s.writes == 0 {
		return time.Time{}
	}
	return later(s.waitingSince.Add(probeDelay), s.keepaliveSentAt.Add(probeInterval))
}

// silence returns how long the node has shown no progress. A probe proves nothing about a read that
// is pending, because a follower can forward writes while it is too far behind to serve reads.
func (s *stream) silence(now time.Time) time.Duration {
	proven := s.committedAt
	for _, sent := range s.pending {
		if sent.kind == kindRead && sent.at.Before(proven) {
			proven = sent.at
		}
	}
	return now.Sub(later(s.waitingSince, proven))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// unresponsive reports whether responses are so overdue that the node must be assumed to be paused
// or partitioned.
func (s *stream) unresponsive(t *timing, now time.Time) bool {
	if len(s.pending) == 0 {
		return false
	}
	sinceDownload := now.Sub(s.downloadingAt)
	allowedSilence := t.silence + (s.uploadPause() << s.slowdowns)
	if min(s.silence(now), sinceDownload) > allowedSilence {
		return true
	}
	// A node that responds to other requests may still have stalled on one.
	allowedWait := max(t.response, t.silence+(s.transferTime()<<s.slowdowns))
	for _, sent := range s.pending {
		if min(now.Sub(sent.at), sinceDownload) > allowedWait {
			return true
		}
	}
	return false
}

// countTimeout records in each call in flight that its node was unresponsive.
func (s *stream) countTimeout() {
	for _, sent := range s.pending {
		if sent.call != nil {
			sent.call.timeouts++
		}
	}
}

func (s *stream) transferTime() time.Duration {
	return time.Duration(s.bytes) * time.Second / minBandwidth
}

// uploadPause returns how much silence the uploads in flight can explain. A node responds to each
// frame without waiting for the next, so only one counts, unless an earlier timeout suggests that
// the link is slow.
func (s *stream) uploadPause() time.Duration {
	if s.slowdowns > 0 {
		return s.transferTime()
	}
	largest := FrameBytes
	for _, sent := range s.pending {
		if sent.kind == kindUnregistered {
			// An unregistered write cannot be retried after a timeout, so allow time for all
			// uploads.
			return s.transferTime()
		}
		largest = max(largest, sent.size)
	}
	return time.Duration(min(s.bytes, largest)) * time.Second / minBandwidth
}

// nodesPerTTL is the number of silent nodes that a client can wait for within its TTL. Waiting for
// only that fraction leaves time to reach the leader through another node.
const nodesPerTTL = 5

// endangersLifetime reports whether the node has been silent for so long that the client's locks or
// ephemeral keys could lapse before the node counts as unresponsive. Unlike
// [stream.unresponsive], it makes no allowance for a large frame that is still arriving, because the
// response to a keepalive waits behind that frame.
func (s *stream) endangersLifetime(now time.Time) bool {
	hasLifetime := s.identity != nil && s.identity.lifetime != nil
	if !hasLifetime || len(s.pending) == 0 {
		return false
	}
	patience := max(s.identity.ttl()/nodesPerTTL, minPatience) + s.uploadPause()
	return s.silence(now) > patience
}

// redirect returns the leader's address if the leader is another node, and "" otherwise.
func (s *stream) redirect(leader *kvoncev1.Leader) string {
	addr := leader.GetClientAddress()
	if addr == s.addr || leader.GetNodeId() == s.node {
		return ""
	}
	return addr
}
