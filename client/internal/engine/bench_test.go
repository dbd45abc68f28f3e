package engine_test

import (
	"context"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	. "github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// echoNode is a fake node that immediately responds to every request with success.
type echoNode struct {
	kvoncev1.UnimplementedKVServer
	frames atomic.Int64 // number of frames received
}

func (n *echoNode) Session(stream kvoncev1.KV_SessionServer) error {
	if _, err := stream.Recv(); err != nil {
		return err
	}
	if err := stream.Send(&kvoncev1.SessionResponse{Welcome: &kvoncev1.Welcome{Code: kvoncev1.Code_OK, NodeId: "n1", Incarnation: make([]byte, 16)}}); err != nil {
		return err
	}
	result := &kvoncev1.Response_Command{Command: &kvoncev1.CommandResult{Revision: 1, Succeeded: true, Ops: []*kvoncev1.OpResult{{}}}}
	registered := &kvoncev1.Response_Registered{Registered: &kvoncev1.Registered{ClientId: 1, TtlMs: 300_000, Window: 1024, Incarnation: make([]byte, 16)}}
	for {
		frame, err := stream.Recv()
		if err != nil {
			return nil
		}
		n.frames.Add(1)
		out := &kvoncev1.SessionResponse{}
		for _, r := range frame.GetRequests() {
			response := &kvoncev1.Response{Tag: r.GetTag(), Code: kvoncev1.Code_OK, Outcome: kvoncev1.Outcome_APPLIED, Index: 1, Term: 1, Result: result}
			if r.GetRegister() != nil {
				response.Result = registered
			}
			out.Responses = append(out.Responses, response)
		}
		if err := stream.Send(out); err != nil {
			return nil
		}
	}
}

// BenchmarkPut measures small puts from 256 goroutines against a no-op node on the loopback
// interface.
func BenchmarkPut(b *testing.B) { benchmarkPut(b, unlabeled) }

// BenchmarkJournaledPut is like BenchmarkPut with a journal, which is fsynced before each frame.
func BenchmarkJournaledPut(b *testing.B) { benchmarkPut(b, unlabeled, WithJournal(journalPath(b))) }

// BenchmarkLabeledPut gives each put a unique label, so its response is fsynced to the journal too.
func BenchmarkLabeledPut(b *testing.B) {
	benchmarkPut(b, func(c *Client, i int) Commands { return c.Labeled(strconv.Itoa(i)) }, WithJournal(journalPath(b)))
}

func unlabeled(c *Client, _ int) Commands { return c.Commands }

// openEcho starts an echoNode on the loopback interface and returns a client that is registered
// with it.
func openEcho(tb testing.TB, options ...Option) (*Client, *echoNode) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(tb, err)
	server, node := grpc.NewServer(), &echoNode{}
	kvoncev1.RegisterKVServer(server, node)
	go func() { _ = server.Serve(lis) }()
	tb.Cleanup(server.Stop)
	options = append(options, WithEndpoints(lis.Addr().String()), WithLogger(slog.New(slog.DiscardHandler)))
	c, err := Open(tb.Context(), options...)
	require.NoError(tb, err)
	tb.Cleanup(func() { _ = c.Close(context.Background()) })
	_, err = c.Put(tb.Context(), "warm", nil)
	require.NoError(tb, err)
	return c, node
}

func benchmarkPut(b *testing.B, commands func(c *Client, i int) Commands, options ...Option) {
	c, _ := openEcho(b, options...)
	const workers = 256
	value := make([]byte, 100)
	b.ReportAllocs()
	b.ResetTimer()
	var running sync.WaitGroup
	for w := range workers {
		running.Go(func() {
			for i := w; i < b.N; i += workers {
				if _, err := commands(c, i).Put(b.Context(), "some key of 16 B", value); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "puts/s")
}
