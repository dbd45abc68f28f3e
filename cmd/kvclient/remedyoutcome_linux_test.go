package main

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// lossyLink forwards connections to a node. While lossy is set, it drops all responses on a
// connection once a request has contained the text "counter".
type lossyLink struct {
	address string
	lossy   atomic.Bool
}

func (s *site) newLossyLink(target string) *lossyLink {
	link := &lossyLink{address: s.address()}
	link.lossy.Store(true)
	l, err := net.Listen("tcp", link.address)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { require.NoError(s.t, l.Close()) })
	go func() {
		for caller, err := l.Accept(); err == nil; caller, err = l.Accept() {
			go link.forward(caller, target)
		}
	}()
	return link
}

type writeFunc func([]byte) (int, error)

func (f writeFunc) Write(b []byte) (int, error) { return f(b) }

func (link *lossyLink) forward(caller net.Conn, target string) {
	defer func() { _ = caller.Close() }()
	node, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer func() { _ = node.Close() }()
	var dropping atomic.Bool
	go func() {
		_, _ = io.Copy(writeFunc(func(b []byte) (int, error) {
			if dropping.Load() {
				return len(b), nil
			}
			return caller.Write(b)
		}), node)
	}()
	_, _ = io.Copy(writeFunc(func(b []byte) (int, error) {
		if link.lossy.Load() && bytes.Contains(b, []byte("counter")) {
			dropping.Store(true)
		}
		return node.Write(b)
	}), caller)
}

// interruptWrite starts a node and runs a kvclient command that increments the key "counter". The
// increment is applied, but its response is lost.
func (s *site) interruptWrite(line string) {
	h := s.founders(1)[0]
	link := s.newLossyLink(h.client)
	s.endpoints = []string{link.address}
	h.start("--advertise-client=" + link.address)
	s.works("status")
	s.eventually(func(t *assert.CollectT) {
		require.Equal(t, exitUnknown, s.try(line+" --timeout 1s").code)
		_, value := send(http.DefaultClient, http.MethodGet, "http://"+h.http+"/v1/kv/counter", "")
		require.Equal(t, "1", value)
	})
	link.lossy.Store(false)
}

func TestUnknownOutcomeRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"kvclient": func(t *testing.T, s *site) {
			const command = "incr counter --journal @journal"
			s.interruptWrite(command)
			require.Equal(t, "1\n", s.works(command))
			require.Equal(t, "1", s.works("get counter"))
		},
		"HTTP": func(t *testing.T, s *site) {
			h := s.cluster(1, "")[0]
			link := s.newLossyLink(h.http)
			const increment = `{"then":[{"increment":{"key":"counter"}}]}`
			s.eventually(func(t *assert.CollectT) {
				status, response := send(&http.Client{Timeout: time.Second}, http.MethodPost, "http://"+link.address+"/v1/txn", increment,
					"Idempotency-Key", "first")
				require.Zero(t, status, response)
				require.Equal(t, "1", s.try("get counter").stdout)
			})
			h.responds(http.StatusOK, "succeeded", http.MethodPost, "/v1/txn", increment, "Idempotency-Key", "first")
			require.Equal(t, "1", s.works("get counter"))
		},
	})
}
