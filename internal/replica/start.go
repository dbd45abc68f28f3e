package replica

import (
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"time"

	"github.com/hashicorp/raft"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

// logCacheSize is the number of recent entries cached in memory for replication and reads. Each
// entry is up to about 1 MiB.
const logCacheSize = 256

// restoreNewest restores the newest snapshot into the state machine, or returns an error that
// explains why the data directory is unusable. This step is not left to Raft, because Raft would
// fall back to an older snapshot if the newest one is unreadable, even though the log entries
// between the two are gone.
func (r *Replica) restoreNewest(s Stores) error {
	list, err := s.Snapshots.List()
	if err != nil {
		return fmt.Errorf("snapshots: %w", err)
	}
	var newest uint64
	if len(list) > 0 {
		newest = list[0].Index
		_, content, err := s.Snapshots.Open(list[0].ID)
		if err == nil {
			err = r.machine.Restore(content)
		}
		if err != nil {
			return snapshotReadFailure(fmt.Errorf("%s: %w", list[0].ID, err))
		}
	}
	if s.Archive != nil {
		if err := s.Archive.Check(ArchiveState(r.machine.View())); err != nil {
			return Unrecoverable("%w; %s", err, CorruptionAdvice)
		}
	}
	first, err := s.Logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("log: %w", err)
	}
	if first > newest+1 {
		return Unrecoverable("the log begins at entry %d, but the newest readable snapshot ends at %d: %s", first, newest, CorruptionAdvice)
	}
	return nil
}

// startRaft starts Raft on the guarded stores, and returns the log as Raft sees it.
func (r *Replica) startRaft() (raft.LogStore, error) {
	logs, snapshots, err := r.guardStores()
	if err != nil {
		return nil, err
	}
	if r.logAtStart, err = logs.LastIndex(); err != nil {
		return nil, fmt.Errorf("log: %w", err)
	}
	if err := r.loadDirectories(logs, r.logAtStart); err != nil {
		return nil, err
	}
	conf, err := raftConfig(r.config, r.notify)
	if err != nil {
		return nil, err
	}
	if r.raft, err = r.newRaft(conf, logs, snapshots); err != nil {
		return nil, errors.Join(fmt.Errorf("raft: %w", err), r.transport.Close())
	}
	return logs, nil
}

// newRaft returns an error where Raft panics because it cannot write its term or read its log. The
// guards report such a failure to Config.Fatal, but a node acts on that only once it has started.
func (r *Replica) newRaft(conf *raft.Config, logs raft.LogStore, snapshots raft.SnapshotStore) (_ *raft.Raft, err error) {
	defer func() {
		if v := recover(); v != nil {
			_, isBug := v.(runtime.Error)
			if err, _ = v.(error); err == nil || isBug {
				panic(v)
			}
		}
	}()
	machine := pinningMachine{r.machine, r.config.Directories}
	return raft.NewRaft(conf, machine, haltingLog{logs, &r.files}, r.guardVotes(), snapshots, r.transport)
}

// guardStores wraps the log and snapshot stores in their guards and the log cache. It also sets up
// the guarded transport.
func (r *Replica) guardStores() (raft.LogStore, raft.SnapshotStore, error) {
	r.watched = raftguard.NewWatchedLog(r.config.Stores.Logs, r.config.Tuning.DiskStallTimeout, r.config.Fatal)
	r.watched.Took = func(d time.Duration) {
		r.syncLatency.Observe(d.Seconds())
		r.diskSpeed.observe(r.config.ID, d)
	}
	var err error
	if r.ahead, err = raftguard.NewAhead(r.watched); err != nil {
		return nil, nil, fmt.Errorf("log: %w", err)
	}
	r.machine.disk = r.ahead
	cache, err := raft.NewLogCache(logCacheSize, hookedLog{r.ahead, r.config.Directories, r.config.PrepareLevel})
	if err != nil {
		return nil, nil, err
	}
	guard, err := raftguard.NewSnapshotGuard(copiedLog{cache}, r.config.Stores.Snapshots)
	if err != nil {
		return nil, nil, err
	}
	r.guardTransport()
	r.transport.SetLog(guard.Logs())
	snapshots := guard.Snapshots()
	if a := r.machine.archiver; a != nil {
		snapshots = pinnedSnapshots{snapshots, &a.pins}
	}
	return r.holdLog(guard), &watchedSnapshots{SnapshotStore: snapshots, fatal: r.config.Fatal}, nil
}

func (r *Replica) guardTransport() {
	a, inner := r.machine.archiver, r.config.Transport
	r.sender = &archiveSender{Inner: inner, archiver: a, remotes: r.config.Remotes}
	if a != nil {
		inner = r.sender
	}
	r.laggards = newLaggards(timedAppends{inner, &r.diskSpeed}, r.machine)
	r.reconnect = newReconnectTransport(r.laggards)
	r.transport = raftguard.NewTransport(&campaignGate{r.reconnect, r.clocks.mayCampaign}, r.config.ID)
	r.machine.followers = r.transport
	r.transport.SetStored(r.ahead.Stored)
	r.transport.SetInstallGate(r.digestCheck.mayInstall)
	r.transport.SetConfirmed(func(id raft.ServerID, index uint64) { r.config.Confirmed.Note(string(id), index) })
	r.transport.SetSnapshotFilter(func(snapshot io.Reader) io.Reader {
		if a != nil {
			snapshot = a.guardSnapshot(snapshot)
		}
		return snapshotReader{snapshot, &r.pulse}
	})
}

// guardVotes wraps the stable store so that stalled or failed writes are fatal and votes are
// written atomically.
func (r *Replica) guardVotes() raft.StableStore {
	timed := timedVotes{r.config.Stores.Stable, r.config.ID, &r.diskSpeed}
	watched := raftguard.NewWatchedStable(timed, r.config.Tuning.DiskStallTimeout, r.config.Fatal)
	return raftguard.NewVoteStore(haltingStore{r.ahead.Terms(watched), &r.files})
}

func raftConfig(c Config, notify *raftguard.Notify) (*raft.Config, error) {
	conf := raft.DefaultConfig()
	conf.LocalID = c.ID
	conf.HeartbeatTimeout, conf.ElectionTimeout = c.Tuning.HeartbeatTimeout, c.Tuning.ElectionTimeout
	conf.LeaderLeaseTimeout = c.Tuning.LeaderLeaseTimeout
	// The transport announces most commits, but this timer's requests also renew an idle leader's
	// lease, retry a failed append, and give the commit index to a restarted follower.
	conf.CommitTimeout = 10 * time.Millisecond
	conf.TrailingLogs = c.Tuning.TrailingEntries
	// Disable Raft's automatic snapshots, because the Snapshotter takes them instead.
	conf.SnapshotInterval = math.MaxInt64 / 2
	conf.NotifyCh = notify.Chan()
	conf.Logger = RaftLogger(c.Log)
	return raftguard.Config(conf)
}
