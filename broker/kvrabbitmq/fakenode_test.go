package kvrabbitmq

import (
	"encoding/binary"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// The class and method IDs of AMQP 0-9-1.
const (
	connectionStart, connectionTune    = 10<<16 | 10, 10<<16 | 30
	connectionOpen, connectionClose    = 10<<16 | 40, 10<<16 | 50
	connectionBlocked                  = 10<<16 | 60
	channelOpen, channelClose          = 20<<16 | 10, 20<<16 | 40
	queueDeclare, confirmSelect        = 50<<16 | 10, 85<<16 | 10
	basicQos, basicConsume             = 60<<16 | 10, 60<<16 | 20
	queueUnbind                        = 50<<16 | 50
	basicPublish                       = 60<<16 | 40
	basicReturn, basicAck, basicNack   = 60<<16 | 50, 60<<16 | 80, 60<<16 | 120
	methodFrame, headerFrame, frameEnd = 1, 2, 0xCE
	noWaitFlag                         = 1 << 4
)

// fakeNode speaks enough AMQP to imitate a node's faults on virtual time. The queue "silent" never
// confirms, and the routing key "unbound" reaches no queue.
type fakeNode struct {
	cutOff, rejects, alarm, frozen atomic.Bool
	subscribed, refusesChecks      atomic.Bool
	limitsUser                     atomic.Bool // A second channel exceeds the user's max-channels.
	connections, maxChannels       atomic.Int64
	consumers, checks              atomic.Int64 // count requests, even those without a response
}

type fakeCluster [3]fakeNode

func (c *fakeCluster) dialer() func() (*amqp.Connection, error) {
	return DialerWithConfig(amqp.Config{Dial: func(_, addr string) (net.Conn, error) {
		client, server := net.Pipe()
		node := &c[addr[0]-'a']
		node.connections.Add(1)
		go (&fakeConnection{Conn: server, node: node, published: map[uint16]uint64{}}).serve()
		return withoutHeartbeats{client, addr}, client.SetDeadline(time.Now().Add(handshakeTimeout))
	}}, "amqp://a", "amqp://b", "amqp://c")
}

func (c *fakeCluster) connections() int64 {
	return c[0].connections.Load() + c[1].connections.Load() + c[2].connections.Load()
}

// withoutHeartbeats behaves as if the node's heartbeats kept arriving.
type withoutHeartbeats struct {
	net.Conn
	addr string
}

func (c withoutHeartbeats) RemoteAddr() net.Addr { return &net.UnixAddr{Name: c.addr} }

func (withoutHeartbeats) SetReadDeadline(time.Time) error { return nil }

type fakeConnection struct {
	net.Conn
	node      *fakeNode
	published map[uint16]uint64 // by channel
	blocked   bool
}

func (c *fakeConnection) serve() {
	defer c.Close()
	if _, err := io.CopyN(io.Discard, c, 8); err != nil {
		return
	}
	c.send(0, connectionStart, "\x00\x09"+zeros(7)+"\x05PLAIN"+zeros(3)+"\x05en_US")
	for header := make([]byte, 7); ; {
		if _, err := io.ReadFull(c, header); err != nil {
			return
		}
		payload := make([]byte, binary.BigEndian.Uint32(header[3:])+1)
		if _, err := io.ReadFull(c, payload); err != nil {
			return
		}
		if header[0] == methodFrame {
			c.respond(binary.BigEndian.Uint16(header[1:]), binary.BigEndian.Uint32(payload), payload[4:])
		}
	}
}

func (c *fakeConnection) respond(channel uint16, method uint32, fields []byte) {
	emptyResponses := map[uint32]int{
		connectionOpen: 1, connectionClose: 0, channelOpen: 4, channelClose: 0, queueDeclare: 9, confirmSelect: 0,
		basicQos: 0,
	}
	switch size, isEmpty := emptyResponses[method]; {
	case method == queueDeclare && fields[3+fields[2]]&noWaitFlag != 0:
	case method == channelOpen && channel > 1 && c.node.limitsUser.Load():
		c.send(0, connectionClose, string(binary.BigEndian.AppendUint16(nil, amqp.NotAllowed))+zeros(5))
	case isEmpty:
		c.send(channel, method+1, zeros(size))
	case method == connectionStart+1:
		c.send(0, connectionTune, string([]byte{0, byte(c.node.maxChannels.Load())})+zeros(6))
	case method == basicConsume:
		c.node.consumers.Add(1)
		if !c.node.cutOff.Load() {
			c.node.subscribed.Store(true)
			c.send(channel, method+1, zeros(1))
		}
	case method == queueUnbind:
		c.unbind(channel)
	case method == basicPublish:
		end := 4 + fields[3]
		c.publish(channel, string(fields[4:end]), fields[end]&1 != 0)
	}
}

func (c *fakeConnection) unbind(channel uint16) {
	c.node.checks.Add(1)
	if c.node.refusesChecks.Load() {
		c.send(channel, channelClose, string(binary.BigEndian.AppendUint16(nil, amqp.AccessRefused))+zeros(5))
	} else if !c.node.cutOff.Load() {
		c.send(channel, queueUnbind+1, "")
	}
}

func (c *fakeConnection) publish(channel uint16, key string, mandatory bool) {
	c.published[channel]++
	confirmation := string(binary.BigEndian.AppendUint64(nil, c.published[channel])) + zeros(1)
	switch {
	case c.node.alarm.Load():
		c.send(0, connectionBlocked, zeros(1))
		c.blocked = true
	case key == "unbound":
		if mandatory {
			c.send(channel, basicReturn, zeros(5))
			c.write(headerFrame, channel, []byte("\x00\x3c"+zeros(12)))
		}
		c.send(channel, basicAck, confirmation)
	case c.node.rejects.Load():
		c.send(channel, basicNack, confirmation)
	case key != "silent" && !c.node.cutOff.Load():
		c.send(channel, basicAck, confirmation)
	}
}

func (c *fakeConnection) send(channel uint16, method uint32, fields string) {
	c.write(methodFrame, channel, append(binary.BigEndian.AppendUint32(nil, method), fields...))
}

func (c *fakeConnection) write(kind byte, channel uint16, payload []byte) {
	if c.blocked || c.node.frozen.Load() {
		return
	}
	frame := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16([]byte{kind}, channel), uint32(len(payload)))
	_, _ = c.Write(append(append(frame, payload...), frameEnd)) // The next read fails too.
}

func zeros(count int) string { return strings.Repeat("\x00", count) }
