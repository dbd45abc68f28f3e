// Package freeport reserves loopback TCP ports so that tests do not collide, even across processes.
package freeport

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// The port blocks lie below the ephemeral port range. A listener on the first port of a block
// serves as its lock.
const (
	first  = 11000
	size   = 300
	blocks = 70
)

var errNone = errors.New("freeport: no block of ports is free")

// Block returns a base port and reserves the 299 ports after it until the test ends. The ports stay
// reserved even while nothing listens on them.
func Block(t testing.TB) int {
	t.Helper()
	base, release, err := Reserve()
	require.NoError(t, err)
	t.Cleanup(release)
	return base
}

// Reserve is like Block, for use outside of tests. Call release to free the ports.
func Reserve() (base int, release func(), err error) {
	for _, i := range rand.Perm(blocks) {
		base := first + i*size
		lock, err := net.Listen("tcp", Address(base))
		if err != nil {
			continue
		}
		release := func() { _ = lock.Close() } // The listener that serves as the lock has accepted no connections.
		if free(base) {
			return base, release, nil
		}
		release()
	}
	return 0, nil, errNone
}

// free reports whether all ports of a block are unused. Other programs do not honor the lock and
// may be listening on some of them.
func free(base int) bool {
	for port := base + 1; port < base+size; port++ {
		l, err := net.Listen("tcp", Address(port))
		if err != nil || l.Close() != nil {
			return false
		}
	}
	return true
}

// Address returns the loopback address with the given port.
func Address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
