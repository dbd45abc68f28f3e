package main

import (
	"archive/zip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvonce/kvonce/client"
)

// recordedState is what a release reported about the data that it wrote.
type recordedState struct {
	// Snapshot is the state that the snapshot contains. Last is a later state, which is reached by
	// loading the snapshot and then replaying the log.
	Snapshot state `json:"snapshot"`
	Last     state `json:"last"`
	// Received and Lost are the original results of two labeled increments by a client with a
	// journal. The client never received the second result.
	Received int64 `json:"answered"`
	Lost     int64 `json:"lost"`
	// Responses holds the results of reads and of retries of idempotent writes.
	Responses []exchange `json:"answers"`
	// Tokens holds the recorded cluster's tokens, keyed by user name. Release 0.1.0 has no users.
	Tokens map[string]string `json:"tokens,omitempty"`
	// Continuous describes the continuous backups by name. Releases before 0.4.0 have none.
	Continuous map[string]*continuousBackup `json:"continuous,omitempty"`
	// Dir is the directory in which the data was recorded. Saved flags hold paths below it.
	Dir string `json:"dir,omitempty"`
}

type exchange struct {
	step
	result
}

// state is the output of "kvnode admin state".
type state struct {
	Applied    uint64 `json:"applied_index"`
	Digest     string `json:"digest"`
	Tombstones uint64 `json:"tombstones"`
	Stored     uint64 `json:"answers"`
}

// The labels of the two increments, and the delta of the second increment. Each label is also the
// key that is incremented.
const (
	labelReceived = "answered"
	labelLost     = "lost"
	lostDelta     = 10
)

// writeRemainingData runs after the session. It creates the state that crashed clients leave
// behind, and a snapshot followed by more log entries. It also enables authentication and saves a
// backup and exports.
func (n *node) writeRemainingData(ctx context.Context, dir string) (s *recordedState, err error) {
	if err := errors.Join(n.createTombstone(ctx), n.createCrashedMessage(ctx)); err != nil {
		return nil, err
	}
	batches, err := n.createGenerations(ctx, filepath.Join(dir, "node"))
	if err != nil {
		return nil, err
	}
	if err := n.enableAuthentication(ctx); err != nil {
		return nil, err
	}
	sequenced, err := n.createHTTPClient(ctx)
	if err != nil {
		return nil, err
	}
	s = &recordedState{Lost: lostDelta, Tokens: n.tokens, Dir: dir}
	if s.Received, err = n.createInterruptedJournal(ctx, filepath.Join(dir, "journal")); err != nil {
		return nil, err
	}
	if err := n.await(ctx, "GET /metrics", hasArchived); err != nil {
		return nil, err
	}
	if err := n.createEphemeralKeys(ctx); err != nil {
		return nil, err
	}
	if err := n.snapshot(ctx, s); err != nil {
		return nil, err
	}
	if _, err := n.do(ctx, step{Request: "kvclient incr " + labelLost}); err != nil {
		return nil, err
	}
	s.Responses, err = n.exchanges(ctx, slices.Concat(reads, userReads, levelThreeReads, ephemeralReads, levelFourReads,
		batches, levelSixReads, levelSevenReads, levelEightReads, retries(), []step{crashedMessage, sequenced}))
	if err != nil {
		return nil, err
	}
	if err := n.export(ctx, dir); err != nil {
		return nil, err
	}
	if _, err := n.must(ctx, step{Request: "kvclient snapshot save " + filepath.Join(dir, backupFile)}); err != nil {
		return nil, err
	}
	s.Last, err = n.state(ctx)
	return s, err
}

var archivedRecords = regexp.MustCompile(`(?m)^kvonce_archive_records [1-9]`)

// hasArchived reports whether the node has moved messages to its archive.
func hasArchived(metrics result) bool { return archivedRecords.MatchString(metrics.Text) }

// retries returns the session's writes that have an Idempotency-Key. Repeating them returns the
// original responses.
func retries() []step {
	steps := slices.Concat(session, levelTwo, levelThree, levelSeven, levelEight, authenticated)
	return slices.DeleteFunc(steps, func(s step) bool { return s.Key == "" })
}

// createTombstone makes a client write and then stop sending requests, and waits until the client
// has expired.
func (n *node) createTombstone(ctx context.Context) error {
	before, err := n.state(ctx)
	if err != nil {
		return err
	}
	var l lossyDialer
	c, err := client.Open(ctx, client.WithEndpoints(n.clients), client.WithName(""),
		client.WithTTL(time.Second), client.WithDialOptions(grpc.WithContextDialer(l.dial)))
	if err != nil {
		return err
	}
	if _, err := c.Put(ctx, "last", []byte("words")); err != nil {
		return err
	}
	l.dropWrites.Store(true)
	return n.await(ctx, "kvnode admin state", func(a result) bool {
		var s state
		return json.Unmarshal([]byte(a.Text), &s) == nil && s.Tombstones > before.Tombstones
	})
}

// createInterruptedJournal saves the journal of a client that crashed before it received the
// response to its second request. The cluster retains that response. The client is deliberately not
// closed, and runs until this process exits.
func (n *node) createInterruptedJournal(ctx context.Context, journal string) (first int64, err error) {
	var l lossyDialer
	c, err := client.Open(ctx, client.WithEndpoints(n.clients), client.WithName(""),
		client.WithTTL(24*time.Hour), client.WithJournal(journal+".open"),
		client.WithToken(n.tokens[administrator]), client.WithDialOptions(grpc.WithContextDialer(l.dial)))
	if err != nil {
		return 0, err
	}
	r, err := c.Labeled(labelReceived).Increment(ctx, labelReceived, 1)
	if err != nil {
		return 0, err
	}
	l.dropReads.Store(true)
	go func() { _, _ = c.Labeled(labelLost).Increment(ctx, labelLost, lostDelta) }() // the response is dropped
	if err := n.await(ctx, "kvclient get "+labelLost, func(a result) bool { return a.Code == 0 }); err != nil {
		return 0, err
	}
	content, err := os.ReadFile(journal + ".open")
	return r.Value, errors.Join(err, os.WriteFile(journal, content, 0o600))
}

// snapshot takes a snapshot and records the matching state, including its digest, in s.
func (n *node) snapshot(ctx context.Context, s *recordedState) error {
	return n.await(ctx, "kvnode admin snapshot", func(a result) bool {
		var taken struct {
			Index uint64 `json:"snapshot_index"`
		}
		var err error
		s.Snapshot, err = n.state(ctx)
		return err == nil && json.Unmarshal([]byte(a.Text), &taken) == nil && taken.Index == s.Snapshot.Applied
	})
}

func (n *node) state(ctx context.Context) (s state, err error) {
	a, err := n.do(ctx, step{Request: "kvnode admin state"})
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal([]byte(a.Text), &s); err != nil {
		return s, fmt.Errorf("%w: %s", err, a.Text)
	}
	return s, nil
}

// lossyDialer creates connections that can be set to drop all incoming or outgoing data.
type lossyDialer struct{ dropReads, dropWrites atomic.Bool }

func (l *lossyDialer) dial(ctx context.Context, address string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	return &conn{c, l}, err
}

type conn struct {
	net.Conn
	dialer *lossyDialer
}

func (c *conn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || !c.dialer.dropReads.Load() {
			return n, err
		}
	}
}

func (c *conn) Write(b []byte) (int, error) {
	if c.dialer.dropWrites.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// pack writes the data directory, backups, exports, saved flags and journal into an archive.
func pack(dir, archive string) error {
	f, err := os.Create(archive)
	if err != nil {
		return err
	}
	if err := os.Remove(dir + "/journal.open"); err != nil {
		return errors.Join(err, f.Close())
	}
	z := zip.NewWriter(f)
	return errors.Join(z.AddFS(os.DirFS(dir)), z.Close(), f.Close())
}
