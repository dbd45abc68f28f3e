package engine

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Snapshot streams a backup from the first node that can provide one.
func (d *Driver) Snapshot(ctx context.Context, consistency kvoncev1.Consistency) (io.ReadCloser, error) {
	r := &kvoncev1.SaveSnapshotRequest{Consistency: consistency}
	// A backup is expensive, so try one node at a time. The backup stream outlives the search, so
	// it uses the caller's ctx instead of the search's context.
	limit := queryTimeout
	open := func(_ context.Context, addr string) (*snapshot, error) {
		began := time.Now()
		s, err := d.openSnapshot(ctx, addr, r, limit)
		if time.Since(began) >= limit && status.Code(err) == codes.Unavailable {
			limit = min(2*limit, connectTimeout) // Each attempt has its own connection, and repeats a slow lookup.
		}
		return s, err
	}
	s, err := firstSuccess(ctx, d, "snapshot", []codes.Code{codes.Unimplemented, codes.Aborted}, searchKnown(ctx, d, 1, open))
	if err != nil {
		return nil, err
	}
	return s, nil
}

// snapshot is an io.ReadCloser over a backup that a node streams in chunks.
type snapshot struct {
	ctx    context.Context
	cancel context.CancelFunc
	conn   *grpc.ClientConn
	stream kvoncev1.Cluster_SaveSnapshotClient
	chunk  []byte // the unread part of the last chunk
}

// openSnapshot requests a backup from a node and waits for the first chunk.
func (d *Driver) openSnapshot(ctx context.Context, addr string, r *kvoncev1.SaveSnapshotRequest,
	limit time.Duration) (*snapshot, error) {
	dialing, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := d.dialKnown(dialing, addr)
	if err != nil {
		return nil, err
	}
	s := &snapshot{conn: conn}
	s.ctx, s.cancel = context.WithCancel(ctx)
	timeout := time.AfterFunc(limit, s.cancel)
	if s.stream, err = kvoncev1.NewClusterClient(conn).SaveSnapshot(s.ctx, r); err == nil {
		err = s.next()
	}
	if err == nil && !timeout.Stop() {
		err = s.ctx.Err()
	}
	if err != nil {
		timeout.Stop()
		err = d.engine.lookups.explain(ctx, addr, err)
		_ = s.Close() // the original error is more useful
		return nil, err
	}
	return s, nil
}

func (s *snapshot) next() error {
	m, err := s.stream.Recv()
	s.chunk = m.GetData()
	return err
}

// Read implements io.Reader.
func (s *snapshot) Read(b []byte) (int, error) {
	for len(s.chunk) == 0 {
		if err := s.next(); errors.Is(err, io.EOF) {
			return 0, io.EOF
		} else if err != nil {
			return 0, queryError(s.ctx, "snapshot", err)
		}
	}
	n := copy(b, s.chunk)
	s.chunk = s.chunk[n:]
	return n, nil
}

// Close implements io.Closer.
func (s *snapshot) Close() error {
	s.cancel()
	return s.conn.Close()
}
