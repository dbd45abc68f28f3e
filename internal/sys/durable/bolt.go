package durable

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"go.etcd.io/bbolt"
)

// boltHeadPages is the number of pages at the start of a BoltDB file: the two meta pages, and the
// two pages that a new database writes together with them.
const boltHeadPages = 4

// RewriteBoltHead makes the last transaction of a BoltDB file durable, if the file exists. Call it
// before opening the file for writing. It waits up to lockWait for a writer to close the file.
//
// BoltDB syncs a transaction's data and then its meta page. If the second sync failed, the new meta
// page is only in the page cache. The next transaction would then overwrite data that the old meta
// page on disk still refers to. Syncing again is not enough, because Linux has marked the page as
// clean.
func RewriteBoltHead(path string, lockWait time.Duration) (err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if info, err := f.Stat(); err != nil || info.Size() == 0 {
		return err
	}
	// Opening the file locks out writers.
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockWait})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	head := make([]byte, boltHeadPages*db.Info().PageSize)
	if _, err := f.ReadAt(head, 0); err != nil {
		return &fs.PathError{Op: "read the first pages of", Path: path, Err: err}
	}
	if _, err := f.WriteAt(head, 0); err != nil {
		return err
	}
	return f.Sync()
}
