package servicebusdriver

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/Azure/go-amqp"
)

const (
	maxFrameBytes = 64 << 10
	window        = uint32(1 << 30)
	saslProtocol  = 3
)

type connection struct {
	server    *Server
	socket    net.Conn
	frameSize uint32
	sessions  map[uint16]*session
	claims    map[string]time.Time // when access to each path expires
	output    []byte
	wake      chan struct{}
	dropped   bool
}

// session uses the client's numbers for its own channel and handles.
type session struct {
	*connection
	channel                       uint16
	nextIn, nextOut, nextDelivery uint32
	links                         map[uint32]*link
	unsettled                     map[uint32]delivery
}

func (s *Server) serveAMQP(socket net.Conn) {
	c := &connection{
		server: s, socket: socket, sessions: map[uint16]*session{}, claims: map[string]time.Time{}, wake: make(chan struct{}, 1),
	}
	s.locked(func() {
		s.connections[c] = true
		s.opened.Connections++
	})
	var writer sync.WaitGroup
	writer.Go(c.flush)
	defer func() {
		if violation := recover(); violation != nil {
			s.t.Errorf("a Service Bus client broke the protocol: %v", violation)
		}
		s.locked(c.drop)
		writer.Wait()
	}()
	for c.readFrame() == nil {
	}
}

func (c *connection) drop() {
	c.dropped = true
	c.write(nil)
	_ = c.socket.SetDeadline(time.Unix(1, 0))
	delete(c.server.connections, c)
	for _, s := range c.sessions {
		s.end()
	}
}

// flush writes outside of the server's lock, so that a frozen client does not stop the others.
func (c *connection) flush() {
	for dropped := false; !dropped; {
		var output []byte
		select {
		case <-c.wake:
			c.server.locked(func() { output, c.output, dropped = c.output, nil, c.dropped })
		case <-time.After(20 * time.Second):
			output = []byte{0, 0, 0, 8, 2, 0, 0, 0} // An empty frame keeps the connection alive.
		}
		_, _ = c.socket.Write(output) // The reader notices a failure.
	}
}

func (c *connection) write(b []byte) {
	c.output = append(c.output, b...)
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *connection) send(channel uint16, p composite, payload ...byte) {
	frame := append(encode([]byte{4: 2, 7: 0}, p), payload...)
	binary.BigEndian.PutUint32(frame, uint32(len(frame)))
	binary.BigEndian.PutUint16(frame[6:], channel)
	if p.code >= codeMechanisms {
		frame[5] = 1
	}
	c.write(frame)
}

func (c *connection) readFrame() error {
	header := make([]byte, 8)
	if _, err := io.ReadFull(c.socket, header); err != nil {
		return err
	}
	if string(header[:4]) == "AMQP" {
		c.server.locked(func() {
			if c.write(header); header[4] == saslProtocol {
				c.send(0, compose(codeMechanisms, []amqp.Symbol{"MSSBCBS", "ANONYMOUS"}))
			}
		})
		return nil
	}
	size := binary.BigEndian.Uint32(header)
	if size < 8 || size > maxFrameBytes {
		panic(fmt.Sprintf("a frame has %d bytes", size))
	}
	body := decoder{make([]byte, size-8)}
	if _, err := io.ReadFull(c.socket, body.rest); err != nil || size == 8 {
		return err
	}
	p := body.value().(composite)
	c.server.locked(func() {
		if !c.dropped {
			c.handle(binary.BigEndian.Uint16(header[6:]), p, body.rest)
		}
	})
	return nil
}

func (c *connection) handle(channel uint16, p composite, payload []byte) {
	switch s := c.sessions[channel]; p.code {
	case codeSASLInit:
		c.send(0, compose(codeOutcome, uint8(0)))
	case codeOpen:
		c.frameSize = min(cmp.Or(as[uint32](p.at(2)), maxFrameBytes), maxFrameBytes)
		c.send(0, compose(codeOpen, "test-server", nil, c.frameSize, uint16(4999), uint32(240_000)))
	case codeBegin:
		c.sessions[channel] = &session{
			connection: c, channel: channel, nextIn: p.at(1).(uint32), links: map[uint32]*link{}, unsettled: map[uint32]delivery{},
		}
		c.send(channel, compose(codeBegin, channel, uint32(0), window, window, uint32(255)))
	case codeClose:
		for _, s := range c.sessions {
			s.end()
		}
		c.send(0, compose(codeClose))
	default:
		if s != nil { // The Go SDK's frames can trail the end of their session.
			s.handleFrame(p, payload)
		}
	}
}

func (s *session) handleFrame(p composite, payload []byte) {
	switch p.code {
	case codeAttach:
		s.attach(p)
	case codeFlow:
		if handle, ok := p.at(4).(uint32); ok && s.links[handle] != nil {
			s.links[handle].flow(p)
		}
	case codeTransfer:
		s.nextIn++
		if l := s.links[p.at(0).(uint32)]; l != nil && !l.detached {
			l.receive(p, payload)
		}
	case codeDisposition:
		s.disposition(p)
	case codeDetach:
		if l := s.links[p.at(0).(uint32)]; l != nil {
			l.detach(nil)
			delete(s.links, l.number)
		}
	case codeEnd:
		s.end()
		s.reply(codeEnd)
	default:
		panic(fmt.Sprintf("unknown performative %#x", p.code))
	}
}

func (s *session) reply(code uint64, fields ...any) { s.send(s.channel, compose(code, fields...)) }

func (s *session) end() {
	for _, l := range s.links {
		l.detached = true
	}
	delete(s.sessions, s.channel)
}
