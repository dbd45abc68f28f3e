package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// PeerProtocol is the version of the handshake and protocol on the Raft port.
	PeerProtocol = 1

	// MaxPeerHelloBytes limits the encoded size of a PeerHello.
	MaxPeerHelloBytes = 64 << 10

	// helloMagic is the first data that each side sends on a Raft connection, so that other
	// protocols can be detected from their first bytes.
	helloMagic = "KVR1"

	// maxRejectionBytes limits the length of a rejection reason. Longer reasons are truncated.
	maxRejectionBytes = 1 << 10
)

var errNotPeer = errors.New("transport: not a raft connection")

// writeHello writes helloMagic, the length of the hello as 4 big-endian bytes, and the hello.
func writeHello(w io.Writer, h *kvoncev1.PeerHello) error {
	header := append([]byte(helloMagic), 0, 0, 0, 0)
	b, err := proto.MarshalOptions{}.MarshalAppend(header, h)
	if err != nil {
		return fmt.Errorf("transport: encode peer hello: %w", err)
	}
	n := len(b) - len(header)
	if n > MaxPeerHelloBytes {
		return fmt.Errorf("transport: peer hello has %d bytes, limit %d", n, MaxPeerHelloBytes)
	}
	binary.BigEndian.PutUint32(b[len(helloMagic):], uint32(n))
	_, err = w.Write(b)
	return err
}

// readHello reads one hello written by writeHello, and nothing beyond it. It returns io.EOF if the
// input is empty, and an error that wraps errNotPeer if the input is not a hello.
func readHello(r io.Reader) (*kvoncev1.PeerHello, error) {
	header := make([]byte, len(helloMagic)+4)
	// Read the magic separately, so that a short message in another protocol is rejected without
	// waiting for all 8 header bytes.
	if _, err := io.ReadFull(r, header[:len(helloMagic)]); err != nil {
		return nil, err
	}
	if string(header[:len(helloMagic)]) != helloMagic {
		return nil, fmt.Errorf("%w: unexpected prefix %q", errNotPeer, header[:len(helloMagic)])
	}
	if _, err := io.ReadFull(r, header[len(helloMagic):]); err != nil {
		return nil, noEOF(err)
	}
	n := binary.BigEndian.Uint32(header[len(helloMagic):])
	if n > MaxPeerHelloBytes {
		return nil, fmt.Errorf("%w: hello of %d bytes, limit %d", errNotPeer, n, MaxPeerHelloBytes)
	}
	body := make([]byte, n)
	if _, err := io.ReadFull(r, body); err != nil {
		return nil, noEOF(err)
	}
	h := new(kvoncev1.PeerHello)
	if err := proto.Unmarshal(body, h); err != nil {
		return nil, fmt.Errorf("%w: %w", errNotPeer, err)
	}
	return h, nil
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF, for reads in the middle of a hello.
func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
