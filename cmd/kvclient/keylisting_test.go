package main

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// The accounts fill several pages, and more than a listing keeps in memory.
const (
	accounts     = 3000
	accountBytes = 1000
)

func accountKey(i int) string { return fmt.Sprintf("balance/%04d", i) }

// accountValue starts with a marker that no output format contains or escapes.
func accountValue(marker string) []byte {
	return []byte(marker + strings.Repeat(".", accountBytes-len(marker)))
}

func TestListings(t *testing.T) {
	slow.Test(t)
	cluster := clustertest.Start(t, localcluster.Config{Nodes: 1})
	c, err := client.Open(t.Context(), client.WithEndpoints(cluster.Endpoints()...))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close(t.Context())) }()
	for first := 0; first < accounts; first += 100 {
		txn := c.Txn()
		for i := range 100 {
			txn.Then(client.OpPut(accountKey(first+i), accountValue("")))
		}
		_, err := txn.Commit(t.Context())
		require.NoError(t, err)
	}
	l := &ledgerListing{client: c, endpoint: cluster.Endpoints()[0]}
	t.Run("values are a snapshot", l.testSnapshots)
	t.Run("other listings stream", l.testStreams)
	t.Run("an interrupted snapshot starts again", l.testInterruptedSnapshots)
}

type ledgerListing struct {
	client    *client.Client
	endpoint  string
	transfers int
}

// hookedBuffer calls a function before its first write.
type hookedBuffer struct {
	text   bytes.Buffer
	once   sync.Once
	before func()
}

func (b *hookedBuffer) Write(p []byte) (int, error) {
	b.once.Do(b.before)
	return b.text.Write(p)
}

// listDuringTransfer runs a command, and changes the first and the last account in one transaction
// when the output starts. It returns the output, and how many accounts show that change.
func (l *ledgerListing) listDuringTransfer(t *testing.T, endpoint, line string) (output string, changed int) {
	l.transfers++
	marker := fmt.Sprintf("transfer-%d.", l.transfers)
	out := &hookedBuffer{before: func() {
		debit := client.OpPut(accountKey(0), accountValue(marker))
		credit := client.OpPut(accountKey(accounts-1), accountValue(marker))
		_, err := l.client.Txn().Then(debit, credit).Commit(t.Context())
		require.NoError(t, err)
	}}
	var errs bytes.Buffer
	a := &app{args: strings.Fields(line), env: []string{"KVCLIENT_ENDPOINTS=" + endpoint, "KVCLIENT_TIMEOUT=1m"},
		stdout: &cli.Output{Writer: out}, stderr: &errs}
	require.Zero(t, a.run(t.Context()), "%s: %s", line, &errs)
	return out.text.String(), strings.Count(out.text.String(), marker)
}

func requireEachAccountOnce(t *testing.T, output string) {
	t.Helper()
	keys := regexp.MustCompile(`balance/\d+`).FindAllString(output, -1)
	require.Equal(t, accounts, len(keys))
	for i, key := range keys {
		require.Equal(t, accountKey(i), key)
	}
}

var snapshotListings = []string{
	"list balance/ --values", "list balance/ --values -o json", "list balance/ --values -o table",
	"get --prefix balance/", "list balance/ --values --after balance/", "list balance/ --values --consistent",
}

func (l *ledgerListing) testSnapshots(t *testing.T) {
	for _, line := range snapshotListings {
		output, changed := l.listDuringTransfer(t, l.endpoint, line)
		require.Zero(t, changed, line)
		requireEachAccountOnce(t, output)
	}
}

func (l *ledgerListing) testStreams(t *testing.T) {
	for _, flags := range []string{"--limit 5000", "--reverse", "--consistency serializable", "--consistent=false"} {
		_, changed := l.listDuringTransfer(t, l.endpoint, "list balance/ --values "+flags)
		require.Equal(t, 1, changed, "with %s, the output starts before the last page is read", flags)
	}
}

func (l *ledgerListing) testInterruptedSnapshots(t *testing.T) {
	for _, line := range snapshotListings {
		address, wasCut := linkThatBreaksOnce(t, l.endpoint, accounts*accountBytes*2/3)
		output, changed := l.listDuringTransfer(t, address, line)
		require.True(t, wasCut.Load(), line)
		require.Zero(t, changed, line)
		requireEachAccountOnce(t, output)
	}
}

// linkThatBreaksOnce returns an address that leads to a node. It closes the first connection on which
// the node has sent the given number of bytes.
func linkThatBreaksOnce(t *testing.T, node string, after int64) (address string, wasCut *atomic.Bool) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	wasCut = new(atomic.Bool)
	forward := func(caller net.Conn) {
		defer caller.Close()
		target, err := net.Dial("tcp", node)
		if err != nil {
			return
		}
		go func() {
			defer target.Close()
			_, _ = io.Copy(target, caller)
		}()
		if _, err := io.CopyN(caller, target, after); err == nil && wasCut.Swap(true) {
			_, _ = io.Copy(caller, target)
		}
	}
	go func() {
		for {
			caller, err := listener.Accept()
			if err != nil {
				return
			}
			go forward(caller)
		}
	}()
	return listener.Addr().String(), wasCut
}
