package shipping

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"time"
)

// CopyWarning is the name of the warning for Status.Copied. The other members look for it in a
// node's status, so the node must report it from its start.
const CopyWarning = "backup_copy"

// Home detects that a data directory has been copied or moved. A copy of a cluster cannot be told
// from the original by its data, and a stopped original cannot dispute the copy's objects.
//
// A file records its own inode number and the node's address. Copying files changes the number, and
// a clone of a whole disk usually runs at another address. A nil Home is never a copy.
type Home struct {
	file, address   string
	recorded, moved atomic.Bool
	unread          bool // The last read failed. Only the base keeper uses this.
}

// OpenHome reads the record, without writing anything. A directory that has none counts as the
// original, because older versions wrote none.
func OpenHome(file, address string) *Home {
	h := &Home{file: file, address: address}
	h.read()
	return h
}

// read treats the directory as a copy for as long as its record cannot be read.
func (h *Home) read() {
	text, err := os.ReadFile(h.file)
	recorded := len(text) > 0 || (err != nil && !errors.Is(err, fs.ErrNotExist))
	var info fs.FileInfo
	if err == nil {
		info, err = os.Stat(h.file)
	}
	h.unread = recorded && err != nil
	h.recorded.Store(recorded)
	h.moved.Store(h.unread || (recorded && string(text) != h.describe(info)))
}

func (h *Home) describe(file fs.FileInfo) string {
	return fmt.Sprintf("inode %d\naddress %s\n", inode(file), h.address)
}

func (h *Home) copied() bool { return h != nil && h.moved.Load() }

// confirm makes this directory the original, even if that cannot be recorded yet.
func (h *Home) confirm() {
	if h.copied() {
		h.recorded.Store(false)
		h.moved.Store(false)
	}
}

// save writes the record if it is owed. It writes in place, because a rename would change the inode.
func (h *Home) save() error {
	if h == nil || h.recorded.Load() {
		return nil
	}
	f, err := os.OpenFile(h.file, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		_, err = f.WriteString(h.describe(info))
	}
	err = errors.Join(err, f.Sync(), f.Close())
	h.recorded.Store(err == nil)
	return err
}

// reviewHome ends the suspicion of being a copy if the store has no history to lose, or if another
// member is an original. Moving the members one at a time thus needs no confirmation.
func (b *baseKeeper) reviewHome() {
	home, k := b.config.Home, b.knowledge()
	if home.copied() && home.unread {
		home.read()
	}
	isOriginal := func(m member) bool { return m.ships() && !m.copied }
	if home.copied() && ((k.verified && k.chain.requiredBase == 0) || slices.ContainsFunc(b.members.last(), isOriginal)) {
		home.confirm()
	}
	if err := home.save(); err != nil {
		if ok, _ := b.throttle.Allow("home", time.Now()); ok {
			b.config.Log.Warn("cannot record which data directory owns the continuous backup; will retry", "error", err)
		}
	}
}
