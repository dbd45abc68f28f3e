package webhooks

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// shutdown checks that a receiver finishes its in-flight deliveries after SIGTERM. An interrupted
// delivery could become uncertain.
func shutdown(t *testing.T, s *service) {
	d := signed(s.name + "-shutdown")
	conn, err := net.Dial("tcp", s.addresses[0])
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(waitTimeout)))
	responses := bufio.NewReader(conn)
	send := func(text string) int {
		_, err := io.WriteString(conn, text)
		require.NoError(t, err)
		response, err := http.ReadResponse(responses, nil)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		return response.StatusCode
	}

	header := fmt.Sprintf("POST /webhook HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: %d\r\n"+
		"X-GitHub-Delivery: %s\r\nX-Hub-Signature-256: %s\r\n\r\n", len(d.body), d.id, d.signature)
	require.Equal(t, http.StatusContinue, send(header))
	require.NoError(t, s.processes[0].Signal(syscall.SIGTERM))
	require.Eventually(t, func() bool { return !isListening(s.addresses[0]) }, waitTimeout, 20*time.Millisecond)
	require.Equal(t, http.StatusOK, send(d.body))
	require.Equal(t, map[string]int{d.id: 1}, s.handled(t, d.id))
}
