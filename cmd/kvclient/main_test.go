package main

import (
	"log"
	"net"
	"os"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/parallel"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// unreachableAddress is an address that refuses connections. It is the local end of a connection
// that TestMain keeps open, so the port belongs to this process.
var unreachableAddress string

func TestMain(m *testing.M) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	conn, err := dialer.Dial("tcp", l.Addr().String())
	if err != nil {
		log.Fatal(err)
	}
	unreachableAddress = conn.LocalAddr().String()
	if os.Getenv(slow.Variable) == "" { // the slow tests start too many processes to overlap more
		parallel.SetDefault(10)
	}
	code := clustertest.Main(m)
	_, _ = conn.Close(), l.Close()
	os.Exit(code)
}
