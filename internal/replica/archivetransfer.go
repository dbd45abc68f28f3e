package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
	"github.com/kvonce/kvonce/internal/sys/progress"
)

const (
	// The timeout for a transfer request is chunkTimeout plus the time needed to send the request
	// at slowestTransfer bytes/s.
	chunkTimeout    = time.Minute
	slowestTransfer = 16 << 10
)

var (
	errTransferEnded = errors.New("this node no longer leads the follower")
	errNotReceived   = errors.New("the archived messages that the snapshot refers to have not been received")
)

// peekSnapshot reads the start of a snapshot. It returns the archive state that the snapshot
// depends on, and a reader for the whole snapshot.
func peekSnapshot(content io.Reader) (archive.State, io.Reader, error) {
	var start bytes.Buffer
	info, err := fsm.ReadExtent(io.TeeReader(content, &start))
	return archive.State{Cluster: info.ClusterID, Index: info.Index, Extent: info.Extent}, io.MultiReader(&start, content), err
}

// archiveSender is a transport that sends a snapshot's archived messages to a follower before it
// sends the snapshot itself.
type archiveSender struct {
	raftguard.Inner
	archiver *archiver
	remotes  Remotes
	// leadsMember is Replica.leadsMember, or nil until the replica has started.
	leadsMember atomic.Pointer[func(id raft.ServerID, term uint64) bool]
}

// InstallSnapshot implements raft.Transport.
func (t *archiveSender) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, req *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse, content io.Reader) error {
	snapshot, content, err := peekSnapshot(content)
	if err != nil {
		return err
	}
	if snapshot.Extent.Bound() > 0 {
		if err := t.send(id, req.Term, snapshot); err != nil {
			return fmt.Errorf("send archived messages: %w", err)
		}
	}
	return t.Inner.InstallSnapshot(id, target, req, resp, content)
}

func (t *archiveSender) send(id raft.ServerID, term uint64, snapshot archive.State) error {
	a, began := t.archiver, time.Now()
	log := a.machine.log.With("follower", id, "snapshot", snapshot.Index)
	report := func(n uint64) { log.Info("sending archived messages", "sent", n, "at_most", snapshot.Extent.Len()) }
	sent := progress.NewCounter(report)
	a.allowGenerations()
	err := a.store.Send(snapshot, func(request []byte, records int) ([]byte, error) {
		if leadsMember := t.leadsMember.Load(); leadsMember == nil || !(*leadsMember)(id, term) {
			return nil, errTransferEnded
		}
		if records > 0 && sent.Total() == 0 {
			report(0)
		}
		ctx, cancel := context.WithTimeout(a.running, chunkTimeout+time.Duration(len(request))*time.Second/slowestTransfer)
		defer cancel()
		defer sent.Add(records)
		return t.remotes.SendArchive(ctx, string(id), request)
	})
	if _, failed := errors.AsType[*inbox.ArchiveError](err); failed {
		a.machine.archiveFailed(err)
	}
	if err == nil && sent.Total() > 0 {
		log.Info("archived messages sent", "records", sent.Total(), "took", time.Since(began))
	}
	return err
}

// archiveReceiver is the follower's side of a transfer.
type archiveReceiver struct {
	mu       sync.Mutex
	warned   time.Time
	received *progress.Counter // progress since the last snapshot was installed
}

// ReceiveArchive stores archived messages sent by the leader, and returns the response to send
// back.
func (r *Replica) ReceiveArchive(request []byte) ([]byte, error) {
	a := r.machine.archiver
	if a == nil {
		return nil, errors.New("this node has no message archive")
	}
	a.receiver.mu.Lock()
	defer a.receiver.mu.Unlock()
	response, stored, err := a.store.Receive(ArchiveState(r.View()), request)
	if err != nil && time.Since(a.receiver.warned) >= time.Minute {
		a.receiver.warned = time.Now()
		r.config.Log.Warn("cannot catch up with the leader's archive", "error", err)
	}
	if stored == 0 {
		return response, err
	}
	if !a.unverified.Swap(true) {
		report := func(n uint64) { r.config.Log.Info("receiving archived messages", "received", n) }
		report(uint64(stored))
		a.receiver.received = progress.NewCounter(report)
	}
	a.receiver.received.Add(stored)
	return response, err
}

// guardSnapshot makes an incoming snapshot unreadable unless the archive has all messages that the
// snapshot refers to. Raft stores a snapshot before restoring it, so rejecting the snapshot any
// later would leave the node unable to restart.
func (a *archiver) guardSnapshot(content io.Reader) io.Reader {
	return lazyReader(sync.OnceValues(func() (io.Reader, error) {
		snapshot, whole, err := peekSnapshot(content)
		if err == nil && !a.store.Covers(ArchiveState(a.machine.View()), snapshot) {
			err = errNotReceived
		}
		if err != nil {
			_, _ = io.Copy(io.Discard, content) // the sender reads the response only after sending everything
		}
		return whole, err
	}))
}

// lazyReader is a reader that obtains its source on the first Read.
type lazyReader func() (io.Reader, error)

// Read implements io.Reader.
func (source lazyReader) Read(b []byte) (int, error) {
	r, err := source()
	if err != nil {
		return 0, err
	}
	return r.Read(b)
}

// restored records that a snapshot has replaced the state. It schedules a scrub if archived
// messages were received with the snapshot.
func (a *archiver) restored(view *fsm.State) {
	a.pins.restored(view)
	if a.unverified.Swap(false) {
		signal(a.scrubDue)
	}
}
