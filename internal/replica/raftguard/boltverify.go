package raftguard

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// Names of the buckets that raft-boltdb creates. confKeys lists the keys that Raft and this package
// store in bucketConf.
const (
	bucketLogs = "logs"
	bucketConf = "conf"
)

var confKeys = []string{keyTerm, keyVote, keyVoteTerm, keyVoteCandidate}

// VerifyBolt validates the pages of an existing bbolt file, and returns a *DamagedError if the file
// is missing or corrupt. Call it before OpenBolt. bbolt trusts page contents, so a corrupt file can
// make it panic in its own goroutines, exhaust memory, or silently roll back one transaction. The
// file must not be written during the call.
func VerifyBolt(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return &DamagedError{path, "it is missing"}
	} else if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // the file is read-only
	info, err := f.Stat()
	if err != nil {
		return err
	}
	p, root, err := openPages(f, info.Size())
	if err == nil {
		err = p.walk(root, p.verifyBucket)
	}
	var pageErr *pageError
	if errors.As(err, &pageErr) {
		return &DamagedError{path, pageErr.Error()}
	}
	return err
}

// verifyBucket checks that a top-level bucket has a name that the store uses, and contains only
// keys that the store uses.
func (p *boltPages) verifyBucket(name, value []byte, isBucket bool) error {
	known := map[string]func(key []byte) bool{
		bucketLogs: func(k []byte) bool { return len(k) == 8 },
		bucketConf: func(k []byte) bool { return slices.Contains(confKeys, string(k)) },
	}[string(name)]
	if known == nil || !isBucket {
		return &pageError{fmt.Sprintf("unknown bucket %q", name)}
	}
	return p.walkBucket(value, func(key, _ []byte, isBucket bool) error {
		if isBucket || !known(key) {
			return &pageError{fmt.Sprintf("bucket %s has an unknown key %q", name, key)}
		}
		return nil
	})
}
