//go:build linux

package cluster

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// surveyTimeout is the timeout for one survey.
const surveyTimeout = time.Second

// Surveyor surveys a cluster repeatedly. It keeps its connections open, because opening one costs
// more CPU time than the request. It is not safe for concurrent use.
type Surveyor struct {
	lines []*statusLine
}

// statusLine is a connection to one process of a node.
type statusLine struct {
	node *Node
	pid  int
	conn *grpc.ClientConn
}

// Surveyor returns a new Surveyor. The caller must close it.
func (c *Cluster) Surveyor() *Surveyor {
	s := &Surveyor{}
	for _, n := range c.Nodes() {
		s.lines = append(s.lines, &statusLine{node: n})
	}
	return s
}

// Survey is like Cluster.Survey.
func (s *Surveyor) Survey(ctx context.Context) localcluster.Survey {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	all := localcluster.Survey{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, l := range s.lines {
		wg.Go(func() {
			if status := l.status(ctx); status != nil {
				mu.Lock()
				defer mu.Unlock()
				all[l.node.ID()] = status
			}
		})
	}
	wg.Wait()
	return all
}

// Close closes the connections.
func (s *Surveyor) Close() {
	for _, l := range s.lines {
		l.close()
	}
}

// status returns the node's status, or nil if the node does not respond. After a failure or a
// restart it opens a new connection, because the old one could be in reconnect backoff.
func (l *statusLine) status(ctx context.Context) *kvoncev1.StatusResponse {
	state := l.node.State()
	if state.PID != l.pid {
		l.close()
		l.pid = state.PID
	}
	if state.PID == 0 || state.Paused || (l.conn == nil && l.open() != nil) {
		return nil
	}
	status, err := kvoncev1.NewClusterClient(l.conn).Status(ctx, &kvoncev1.StatusRequest{})
	if err != nil {
		l.close()
		return nil
	}
	return status
}

func (l *statusLine) open() (err error) {
	l.conn, err = grpc.NewClient("passthrough:///"+l.node.ClientAddress(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(l.node.Dial))
	return err
}

func (l *statusLine) close() {
	if l.conn != nil {
		_ = l.conn.Close() // fails only if the connection is already closed
		l.conn = nil
	}
}
