package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	// residentMiB stands in for all the memory quotas of the shipped deployments: 704 MiB of keys,
	// messages and responses, and the entities and clients.
	residentMiB = 800
	// Together these are the watches that a node always permits. The HTTP limit is a little below
	// 5,000 if the node may open 20,000 files.
	httpWatchers, grpcWatchers = 4800, 5200
	// Watchers are spread over hotKeys keys, each of which is written twice.
	hotKeys = 50
	// One in readerShare watchers keeps reading.
	readerShare = 49
	// abortMiB protects the machine from a node whose memory is unbounded.
	abortMiB = 3072
)

// watchLoad is a node with TLS, and its watchers.
type watchLoad struct {
	b    *testing.B
	ctx  context.Context
	node *localcluster.Node
	tls  *tls.Config
	// readers is the number of watchers that keep reading, and received the values that they got.
	readers, received atomic.Int64
	wg                sync.WaitGroup
}

// BenchmarkWatcherMemory measures the peak memory of a full node whose watchers receive 1 MiB
// values. Set KVONCE_BENCH_KVNODE to measure another kvnode binary.
//
// Run it with -benchtime 1x, 3 GiB of memory and 20,000 file descriptors. With full shipped quotas
// and 10,000 watches, resident memory peaked at 1,842 of 2,048 MiB on Linux with 2 vCPUs, because
// the heap may grow to its limit of 1,843 MiB.
func BenchmarkWatcherMemory(b *testing.B) {
	c := clustertest.Start(b, localcluster.Config{Binary: os.Getenv("KVONCE_BENCH_KVNODE"), Nodes: 1, Secure: true,
		Env: []string{"GOMEMLIMIT=1843MiB"}}) // the default in a container with 2 GiB
	authority, err := os.ReadFile(c.Authority())
	require.NoError(b, err)
	ctx, cancel := context.WithCancel(b.Context())
	l := &watchLoad{b: b, ctx: ctx, node: c.Nodes()[0], tls: &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "127.0.0.1"}}
	require.True(b, l.tls.RootCAs.AppendCertsFromPEM(authority))
	defer l.wg.Wait()
	defer cancel()

	writer := l.dial()
	for i := range residentMiB {
		require.NoError(b, l.put(writer, i))
	}
	b.ReportMetric(l.peakMiB(), "filled-MiB")
	l.openWatchers()
	b.ReportMetric(l.peakMiB(), "watching-MiB")
	for i := 0; i < 2*hotKeys && l.peakMiB() < abortMiB; i++ {
		if err := l.put(writer, i%hotKeys); err != nil {
			b.Log("the node is overloaded:", err)
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	for end := time.Now().Add(10 * time.Second); l.received.Load() < 2*l.readers.Load() && time.Now().Before(end) && l.peakMiB() < abortMiB; {
		time.Sleep(50 * time.Millisecond)
	}
	b.ReportMetric(l.peakMiB(), "peak-MiB")
	b.ReportMetric(50*float64(l.received.Load())/float64(l.readers.Load()), "%-delivered")
	_, err = l.node.Kill(ctx)
	require.NoError(b, err)
}

// peakMiB returns the highest resident set size of the node so far.
func (l *watchLoad) peakMiB() float64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", l.node.State().PID))
	require.NoError(l.b, err)
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	kib, err := strconv.ParseFloat(strings.Fields(rest)[0], 64)
	require.NoError(l.b, err)
	return kib / 1024
}

func (l *watchLoad) dial() kvoncev1.KVClient {
	conn, err := grpc.NewClient(l.node.ClientAddress(), grpc.WithTransportCredentials(credentials.NewTLS(l.tls)),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(16<<20))
	require.NoError(l.b, err)
	l.b.Cleanup(func() { _ = conn.Close() })
	return kvoncev1.NewKVClient(conn)
}

var largeValue = sync.OnceValue(func() []byte { return bytes.Repeat([]byte("v"), 1<<20) })

func (l *watchLoad) put(k kvoncev1.KVClient, key int) error {
	out, err := k.Call(l.ctx, &kvoncev1.CallRequest{Request: &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: &kvoncev1.Command{
		Kind: &kvoncev1.Command_Put{Put: &kvoncev1.Put{Key: []byte(strconv.Itoa(key)), Value: largeValue()}}}}}})
	if err == nil && out.GetResponse().GetCode() != kvoncev1.Code_OK {
		return fmt.Errorf("put: %v", out.GetResponse())
	}
	return err
}

func (l *watchLoad) openWatchers() {
	for i := range httpWatchers {
		l.watchHTTP(strconv.Itoa(i%hotKeys), i%readerShare == 0)
	}
	const perConnection = 100
	var k kvoncev1.KVClient
	for i := range grpcWatchers {
		if i%perConnection == 0 {
			k = l.dial()
		}
		l.watchGRPC(k, strconv.Itoa(i%hotKeys), i/perConnection%readerShare == 0)
	}
}

func (l *watchLoad) watchHTTP(key string, reads bool) {
	tcp, err := net.Dial("tcp", l.node.HTTPAddress())
	require.NoError(l.b, err)
	context.AfterFunc(l.ctx, func() { _ = tcp.Close() })
	conn := tls.Client(tcp, l.tls)
	_, err = fmt.Fprintf(conn, "GET /v1/watch?key=%s HTTP/1.1\r\nHost: localhost\r\n\r\n", key)
	require.NoError(l.b, err)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(l.b, err)
	require.Equal(l.b, http.StatusOK, response.StatusCode)
	if !reads {
		return
	}
	l.readers.Add(1)
	l.wg.Go(func() {
		lines := bufio.NewScanner(response.Body)
		lines.Buffer(nil, 2<<20)
		for lines.Scan() {
			l.received.Add(int64(len(lines.Bytes()) >> 20))
		}
	})
}

func (l *watchLoad) watchGRPC(k kvoncev1.KVClient, key string, reads bool) {
	stream, err := k.Watch(l.ctx, &kvoncev1.WatchRequest{Start: []byte(key), End: []byte(key + "\x00")})
	require.NoError(l.b, err)
	for range 2 { // the welcome and the starting revision
		frame, err := stream.Recv()
		require.NoError(l.b, err)
		require.Nil(l.b, frame.GetError())
	}
	if !reads {
		return
	}
	l.readers.Add(1)
	l.wg.Go(func() {
		for frame, err := stream.Recv(); err == nil; frame, err = stream.Recv() {
			l.received.Add(int64(len(frame.GetEvents())))
		}
	})
}
