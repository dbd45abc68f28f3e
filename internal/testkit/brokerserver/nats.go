package brokerserver

import (
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

const natsTimeout = time.Minute

// NATS is a running nats-server with JetStream.
type NATS struct {
	Addr string // host and port

	start func()
	stop  func(os.Signal)
}

// StartNATS runs the nats-server program from PATH until the test ends. If the program is not
// found, the test is skipped, unless the environment variable named by [Variable] is set, in which
// case the test fails. flags are passed to the server.
func StartNATS(t testing.TB, flags ...string) *NATS {
	t.Helper()
	program, err := exec.LookPath("nats-server")
	if err != nil && os.Getenv(Variable) == "" {
		t.Skip("nats-server is not installed; on Debian: apt-get install nats-server")
	}
	require.NoError(t, err)
	server, port := &installation{home: t.TempDir()}, freeport.Block(t)+1
	s := &NATS{Addr: freeport.Address(port)}
	flags = append([]string{"-a", "127.0.0.1", "-p", strconv.Itoa(port), "-js", "-sd", server.home}, flags...)
	s.start = func() { s.stop = server.serve(t, s.Addr, program, flags...) }
	s.start()
	return s
}

// Restart stops the server gracefully and starts it again with the same data.
func (s *NATS) Restart() {
	s.stop(os.Interrupt)
	s.start()
}

// Connect returns a client that is closed when t finishes.
func (s *NATS) Connect(t testing.TB) jetstream.JetStream {
	js, err := DialNATS(s.Addr)
	require.NoError(t, err)
	t.Cleanup(js.Conn().Close)
	return js
}

// DialNATS returns a client that reconnects quickly and tolerates a slow machine.
func DialNATS(addr string) (jetstream.JetStream, error) {
	conn, err := nats.Connect(addr,
		nats.Timeout(natsTimeout), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	if err != nil {
		return nil, err
	}
	return jetstream.New(conn, jetstream.WithDefaultTimeout(natsTimeout))
}
