package replica

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// errOvertaken aborts a snapshot of a state that has been replaced.
var errOvertaken = errors.New("a newer snapshot from the leader was installed meanwhile")

// pendingSnapshot is a copy of the state that is waiting to be written to disk.
type pendingSnapshot struct {
	machine    *machine
	state      *fsm.State
	replayCost time.Duration // log replay time that this snapshot will save
	restores   uint64        // machine.restores when the state was copied
	completing bool          // whether this snapshot holds machine.snapshotOrder
}

// Persist implements raft.FSMSnapshot.
func (c *pendingSnapshot) Persist(sink raft.SnapshotSink) error {
	began := time.Now()
	if err := c.machine.flushArchive(c.state); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	var size byteCount
	if err := c.state.WriteLocalSnapshot(io.MultiWriter(abandonable{sink, &c.machine.abandoned}, &size)); err != nil {
		return errors.Join(c.machine.stopIfCorrupt(err), sink.Cancel())
	}
	faultpoint.Hit(faultpoint.BeforeSnapshot)
	defer faultpoint.Hit(faultpoint.AfterSnapshot)
	if !c.beginCompletion() {
		return errors.Join(errOvertaken, sink.Cancel())
	}
	if err := sink.Close(); err != nil {
		return err
	}
	c.machine.replay.saved(snapshotOf(c.state, size), c.replayCost, time.Since(began))
	if a := c.machine.archiver; a != nil {
		a.pins.snapshotted(c.state)
	}
	return nil
}

// beginCompletion reports whether no snapshot has been installed since the state was copied. If so,
// none is installed until Release. Raft takes whichever snapshot it recorded last for the newest,
// so this one would otherwise lower its last index below what the node has acknowledged.
//
// The lock cannot be taken before Persist: Raft then still needs its main loop, which may be
// waiting for Restore.
func (c *pendingSnapshot) beginCompletion() bool {
	c.machine.snapshotOrder <- struct{}{}
	c.completing = c.machine.restores.Load() == c.restores
	if !c.completing {
		<-c.machine.snapshotOrder
	}
	return c.completing
}

// Release implements raft.FSMSnapshot. Raft calls it after it has recorded the snapshot.
func (c *pendingSnapshot) Release() {
	if c.completing {
		<-c.machine.snapshotOrder
	}
}
