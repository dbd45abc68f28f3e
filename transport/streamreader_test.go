package transport

import (
	"bytes"
	"io"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvonce/kvonce/internal/wire/protocodec"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// replayStream is a stream that the client closed after sending a fixed input.
type replayStream struct{ rest *bytes.Reader }

func (r replayStream) ReadMessageHeader(b []byte) error {
	_, err := io.ReadFull(r.rest, b)
	return err
}

func (r replayStream) Read(n int) (mem.BufferSlice, error) {
	if n > r.rest.Len() {
		return nil, io.ErrUnexpectedEOF
	}
	b := make([]byte, n)
	_, err := io.ReadFull(r.rest, b)
	return mem.BufferSlice{mem.SliceBuffer(b)}, err
}

func (replayStream) WriteStatus(*status.Status) error { return nil }

// Any input on a stream is either read to the end or rejected, and the connection's memory budget
// is fully released afterwards.
func FuzzIntake(f *testing.F) {
	f.Add([]byte{})
	f.Add(prefix(MaxMessageBytes + 1))
	f.Add(prefix(MaxMessageBytes))
	f.Add([]byte{1, 0, 0, 0, 0})
	f.Add(append([]byte{0, 0, 0, 0, 0}, "\x00\x00\x00\x00\x02\x0a\x00"...))
	f.Add(append(prefix(12), "\x12\x02\x08\x07\x0a\x02\x10\x01\x12\x00\x0a\x00"...))
	f.Fuzz(func(t *testing.T, in []byte) {
		rest, budget := bytes.NewReader(in), newMemoryBudget()
		limits := defaultLimits()
		stream := &streamReader{ctx: t.Context(), stream: replayStream{rest}, conn: &clientConn{budget: budget}, limits: &limits}
		var err error
		for err == nil {
			var f frame
			err = stream.receive(&f)
			if want := (&kvoncev1.SessionRequest{}); f.encoded != nil && proto.Unmarshal(f.encoded, want) == nil {
				if _, err := protocodec.ShapeOf(want).Parts(f.encoded); err == protocodec.ErrGroup {
					continue
				}
				require.NoError(t, err)
				requireFrame(t, want, &f)
			}
		}
		if err == io.EOF {
			require.Zero(t, rest.Len())
		}
		stream.close()
		require.True(t, budget.small.TryAcquire(smallBytes) && budget.large.TryAcquire(largeBytes) && budget.uploads.TryAcquire(MaxMessageBytes))
	})
}

func requireFrame(t *testing.T, want *kvoncev1.SessionRequest, f *frame) {
	require.Equal(t, want.GetHello() == nil, f.hello == nil)
	require.Equal(t, want.GetHello().GetClientId(), f.hello.GetClientId())
	requests := slices.Collect(f.requests())
	require.Len(t, requests, len(want.GetRequests()))
	for i, r := range want.GetRequests() {
		require.Equal(t, r.GetTag(), tagOf(requests[i]))
	}
}
