package transport

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

// h2 is a raw HTTP/2 client, which can stop in the middle of a message or stop reading.
type h2 struct {
	t          *testing.T
	conn       net.Conn
	framer     *http2.Framer
	headers    bytes.Buffer
	encoder    *hpack.Encoder
	next       uint32
	connWindow int            // send window of the connection
	windows    map[uint32]int // send window of each stream
	sent       int            // total data bytes sent
}

func dialH2(t *testing.T, address string) *h2 {
	conn, err := net.Dial("tcp", address)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() }) // the server may have closed it already
	require.NoError(t, conn.SetDeadline(time.Now().Add(testTimeout)))
	c := &h2{t: t, conn: conn, framer: http2.NewFramer(conn, conn), next: 1, connWindow: 65535, windows: map[uint32]int{}}
	c.encoder = hpack.NewEncoder(&c.headers)
	c.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	_, err = conn.Write([]byte(http2.ClientPreface))
	require.NoError(t, err)
	require.NoError(t, c.framer.WriteSettings())
	return c
}

// call starts a call and returns its stream ID. The extra argument is the size, in bytes, of an
// additional header.
func (c *h2) call(method string, extra int) uint32 {
	c.headers.Reset()
	for _, f := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":path", method}, {":authority", "test"}, {"content-type", "application/grpc"},
		{"te", "trailers"}, {"extra", string(bytes.Repeat([]byte("x"), extra))}} {
		require.NoError(c.t, c.encoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}))
	}
	id := c.next
	c.next += 2
	c.windows[id] = windowBytes
	block := c.headers.Bytes()
	first := min(len(block), 16<<10)
	require.NoError(c.t, c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: block[:first], EndHeaders: first == len(block)}))
	for block = block[first:]; len(block) > 0; block = block[first:] {
		first = min(len(block), 16<<10)
		require.NoError(c.t, c.framer.WriteContinuation(id, first == len(block), block[:first]))
	}
	return id
}

// send sends data on a stream. The data must fit in the stream's window.
func (c *h2) send(id uint32, data []byte, end bool) {
	require.NoError(c.t, c.framer.WriteData(id, end, data))
	c.windows[id] -= len(data)
	c.connWindow -= len(data)
	c.sent += len(data)
}

// message returns m in gRPC's wire format.
func message(t *testing.T, m proto.Message) []byte {
	b, err := proto.Marshal(m)
	require.NoError(t, err)
	return append(prefix(len(b)), b...)
}

func prefix(size int) []byte { return binary.BigEndian.AppendUint32([]byte{0}, uint32(size)) }

// read returns the next frame. It applies window updates and acknowledges pings and settings.
func (c *h2) read() (http2.Frame, error) {
	f, err := c.framer.ReadFrame()
	switch f := f.(type) {
	case *http2.WindowUpdateFrame:
		if f.StreamID == 0 {
			c.connWindow += int(f.Increment)
		} else {
			c.windows[f.StreamID] += int(f.Increment)
		}
	case *http2.PingFrame:
		if !f.IsAck() {
			require.NoError(c.t, c.framer.WritePing(true, f.Data))
		}
	case *http2.SettingsFrame:
		if !f.IsAck() {
			require.NoError(c.t, c.framer.WriteSettingsAck())
		}
	}
	return f, err
}

// status reads until a call has finished, and returns its gRPC status code.
func (c *h2) status(id uint32) string {
	for {
		f, err := c.read()
		require.NoError(c.t, err)
		if h, ok := f.(*http2.MetaHeadersFrame); ok && h.StreamID == id && h.StreamEnded() {
			for _, f := range h.RegularFields() {
				if f.Name == "grpc-status" {
					return f.Value
				}
			}
			c.t.Fatal("the call ended without a status")
		}
	}
}
