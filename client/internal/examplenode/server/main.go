// Server runs real nodes with in-memory storage. For each line of input, it starts a one-node
// cluster on a free loopback port, and prints its address. It exits at the end of its input.
package main

import (
	"bufio"
	"fmt"
	"log"
	"log/slog"
	"net"
	"os"
	"testing"
	"time"

	"github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
)

func main() {
	requests := bufio.NewScanner(os.Stdin)
	for requests.Scan() {
		fmt.Println(startNode())
	}
}

func startNode() net.Addr {
	cluster := memcluster.New(exampleT{}, 1, func(m *memcluster.Node) {
		const timeout = 10 * time.Millisecond // A single node cannot lose an election.
		m.Tuning.HeartbeatTimeout, m.Tuning.ElectionTimeout, m.Tuning.LeaderLeaseTimeout = timeout, timeout, timeout
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	server := transport.NewServer(cluster.Leader().Service, transport.ServerOptions{Logger: slog.New(slog.DiscardHandler)})
	go func() { log.Fatal(server.Serve(listener)) }()
	return listener.Addr()
}

// exampleT has the methods of testing.TB that memcluster calls, because an example has no test.
type exampleT struct{ testing.TB }

func (exampleT) Helper()                           {}
func (exampleT) Name() string                      { return "Example" }
func (exampleT) Errorf(format string, args ...any) { log.Panicf(format, args...) }
