package raftguard

import (
	"errors"
	"fmt"
	"math/bits"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// errInUse means that another process has the data directory open.
var errInUse = errors.New("data directory in use by another process")

const (
	boltTimeout = time.Second
	// boltMmapSize is the address space reserved when the store is opened: 1 GiB, or 64 MiB on
	// 32-bit platforms. The reservation avoids remapping the file as it grows, because a remap must
	// wait for all readers.
	boltMmapSize = 1 << (22 + bits.UintSize/8)
)

// OpenBolt opens the bbolt store for the log, terms and votes, with options that keep single
// appends fast after a large truncation. It returns errInUse if another process keeps the file
// locked for more than one second.
func OpenBolt(path string) (store *raftboltdb.BoltStore, err error) {
	defer func() { // bbolt panics on corruption that VerifyBolt missed
		if r := recover(); r != nil {
			err = &CorruptionError{path, fmt.Sprint(r)}
		}
	}()
	if err := durable.RewriteBoltHead(path, boltTimeout); err != nil {
		return nil, inUseIfLocked(path, err)
	}
	options := &bbolt.Options{
		Timeout:         boltTimeout,
		NoFreelistSync:  true,
		FreelistType:    bbolt.FreelistMapType,
		InitialMmapSize: boltMmapSize,
	}
	store, err = raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: options})
	return store, inUseIfLocked(path, err)
}

func inUseIfLocked(path string, err error) error {
	if errors.Is(err, bolterrors.ErrTimeout) {
		return fmt.Errorf("%s: %w", path, errInUse)
	}
	return err
}

// Bounds returns the indexes of the first and last log entries, or zeros if the log is empty.
func Bounds(logs raft.LogStore) (first, last uint64, err error) {
	first, err = logs.FirstIndex()
	if err != nil {
		return 0, 0, err
	}
	last, err = logs.LastIndex()
	return first, last, err
}

// DropBoltLog atomically replaces the store at path with one that has the same term and vote but no
// log entries. The store must not be open.
func DropBoltLog(path string) error {
	tmp := path + ".new"
	if err := os.RemoveAll(tmp); err != nil { // left over from a crash
		return err
	}
	if err := copyVotes(tmp, path); err != nil {
		return err
	}
	return errors.Join(os.Rename(tmp, path), durable.SyncDir(filepath.Dir(path)))
}

// copyVotes creates a store at the destination path, and copies the term and vote into it from the
// store at the source path.
func copyVotes(to, from string) error {
	src, err := bbolt.Open(from, 0o600, &bbolt.Options{Timeout: boltTimeout})
	if err != nil {
		return err
	}
	dst, err := bbolt.Open(to, 0o600, nil)
	if err != nil {
		return errors.Join(err, src.Close())
	}
	err = src.View(func(srcTx *bbolt.Tx) error {
		return dst.Update(func(tx *bbolt.Tx) error {
			_, err := tx.CreateBucket([]byte(bucketLogs))
			if err != nil {
				return err
			}
			conf, err := tx.CreateBucket([]byte(bucketConf))
			if err != nil {
				return err
			}
			return srcTx.Bucket([]byte(bucketConf)).ForEach(conf.Put)
		})
	})
	return errors.Join(err, dst.Close(), src.Close())
}
