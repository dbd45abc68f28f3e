package brokerserver

import (
	"strconv"
	"testing"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// StartValkey runs Valkey from the conda prefix "valkey" until the test ends, and returns its host
// and port.
func StartValkey(t testing.TB) string {
	t.Helper()
	valkey, port := find(t, "valkey"), freeport.Block(t)+1
	addr := freeport.Address(port)
	valkey.serve(t, addr, "bin/valkey-server", "--bind", "127.0.0.1", "--port", strconv.Itoa(port), "--save", "")
	return addr
}
