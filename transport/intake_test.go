package transport

import (
	"bytes"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// recorded is a stream that a client has ended after some bytes.
type recorded struct{ rest *bytes.Reader }

func (r recorded) ReadMessageHeader(b []byte) error {
	_, err := io.ReadFull(r.rest, b)
	return err
}

func (r recorded) Read(n int) (mem.BufferSlice, error) {
	if n > r.rest.Len() {
		return nil, io.ErrUnexpectedEOF
	}
	b := make([]byte, n)
	_, err := io.ReadFull(r.rest, b)
	return mem.BufferSlice{mem.SliceBuffer(b)}, err
}

func (recorded) WriteStatus(*status.Status) error { return nil }

// Whatever comes on a stream, it is read to its end or refused, and leaves the connection all its room.
func FuzzIntake(f *testing.F) {
	f.Add([]byte{})
	f.Add(prefix(MaxMessageBytes + 1))
	f.Add(prefix(MaxMessageBytes))
	f.Add([]byte{1, 0, 0, 0, 0})
	f.Add(append([]byte{0, 0, 0, 0, 0}, "\x00\x00\x00\x00\x02\x0a\x00"...))
	f.Fuzz(func(t *testing.T, in []byte) {
		rest, room := bytes.NewReader(in), newRoom()
		limits := defaultLimits()
		stream := &intake{ctx: t.Context(), stream: recorded{rest}, conn: &clientConn{room: room}, limits: &limits}
		var err error
		for err == nil {
			err = stream.receive(&kvoncev1.SessionRequest{})
		}
		if err == io.EOF {
			require.Zero(t, rest.Len())
		}
		stream.close()
		require.True(t, room.small.TryAcquire(smallBytes) && room.large.TryAcquire(largeBytes) && room.uploads.TryAcquire(MaxMessageBytes))
	})
}
