package transport

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// handshakeTimeout bounds the handshake of an accepted connection or a probe.
const handshakeTimeout = 5 * time.Second

// Hellos supplies the local node's identity and validates peers during handshakes. Its methods must
// be safe for concurrent use and must not block on I/O.
type Hellos interface {
	// Local returns this node's hello message. The stream layer then sets the message's protocol,
	// purpose and refusal fields.
	Local() *kvoncev1.PeerHello
	// Check returns an error to reject a peer. Both nodes may report the error's text. The method
	// is called at both ends of every connection except probes.
	Check(remote *kvoncev1.PeerHello) error
	// Learned is called for each peer that Check has accepted. On the dialing side, addr is the
	// Raft address that was dialed. On the accepting side, it is the remote address of the
	// connection.
	Learned(remote *kvoncev1.PeerHello, addr string)
}

// RejectedError reports that one node rejected the other during the handshake.
type RejectedError struct {
	// Address is the Raft address that was dialed.
	Address string
	// Reason is the rejecting node's human-readable explanation.
	Reason string
	// Local reports whether this node rejected the peer.
	Local bool
}

// Error returns a message that includes the rejecting node and its reason.
func (e *RejectedError) Error() string {
	if e.Local {
		return fmt.Sprintf("transport: this node rejected the node at %s: %s", e.Address, e.Reason)
	}
	return fmt.Sprintf("transport: the node at %s rejected this node: %s", e.Address, e.Reason)
}

// localHello returns this node's hello for a connection with the given purpose.
func (l *StreamLayer) localHello(p kvoncev1.PeerHello_Purpose) *kvoncev1.PeerHello {
	h := proto.CloneOf(l.hellos.Local())
	h.Protocol = PeerProtocol
	h.Purpose = p
	h.Refusal = ""
	return h
}

// exchange performs the dialing side of the handshake. The caller must enforce a deadline.
func (l *StreamLayer) exchange(c net.Conn, addr string, p kvoncev1.PeerHello_Purpose) (*kvoncev1.PeerHello, error) {
	if err := writeHello(c, l.localHello(p)); err != nil {
		return nil, err
	}
	remote, err := readHello(c)
	if err != nil {
		return nil, fmt.Errorf("transport: no valid handshake from %s; check that it is a node's Raft address: %w", addr, noEOF(err))
	}
	if reason := remote.GetRefusal(); reason != "" {
		return nil, &RejectedError{Address: addr, Reason: sanitizeReason(reason)}
	}
	return remote, nil
}

// acceptHello performs the accepting side of the handshake. It returns nil, nil for a probe.
func (l *StreamLayer) acceptHello(c net.Conn) (*kvoncev1.PeerHello, error) {
	remote, err := readHello(c)
	if err != nil {
		return nil, err
	}
	local := l.localHello(remote.GetPurpose())
	rejection := l.checkInbound(remote)
	if rejection != nil {
		local.Refusal = sanitizeReason(rejection.Error())
	}
	if err := writeHello(c, local); err != nil {
		return nil, err
	}
	if rejection != nil || remote.GetPurpose() == kvoncev1.PeerHello_PROBE {
		return nil, rejection
	}
	return remote, nil
}

// checkInbound returns an error if an inbound connection must be rejected because of its hello.
// Probes are always allowed, because they only request this node's hello.
func (l *StreamLayer) checkInbound(remote *kvoncev1.PeerHello) error {
	switch remote.GetPurpose() {
	case kvoncev1.PeerHello_PROBE:
		return nil
	case kvoncev1.PeerHello_RAFT, kvoncev1.PeerHello_CALLS:
	default:
		return fmt.Errorf("unknown purpose %d", remote.GetPurpose())
	}
	if err := l.check(remote); err != nil {
		return err
	}
	if !l.open.Load() {
		return errNotStarted
	}
	return nil
}

var errNotStarted = errors.New("the node has not started yet")

// check validates a peer's hello. Both sides call it for every connection except probes.
func (l *StreamLayer) check(remote *kvoncev1.PeerHello) error {
	if err := CheckPeerProtocol(remote); err != nil {
		return err
	}
	return l.hellos.Check(remote)
}

// CheckPeerProtocol returns an error if a peer's handshake version differs from PeerProtocol. The
// stream layer applies this check to every connection except probes.
func CheckPeerProtocol(remote *kvoncev1.PeerHello) error {
	if v := remote.GetProtocol(); v != PeerProtocol {
		return fmt.Errorf("node %q uses handshake protocol %d, want %d", remote.GetNodeId(), v, PeerProtocol)
	}
	return nil
}

// sanitizeReason truncates s and removes invalid UTF-8, so that it can be sent and logged.
func sanitizeReason(s string) string {
	if len(s) > maxRejectionBytes {
		s = s[:maxRejectionBytes]
	}
	return strings.ToValidUTF8(s, "")
}
