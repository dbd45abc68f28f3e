package raftguard

import (
	"errors"
	"io/fs"
	"slices"

	"github.com/kvonce/kvonce/internal/sys/boltfile"
)

// Names of the buckets that raft-boltdb creates. confKeys lists the keys that Raft and this package
// store in bucketConf.
const (
	bucketLogs = "logs"
	bucketConf = "conf"
)

var confKeys = []string{keyTerm, keyVote, keyVoteTerm, keyVoteCandidate}

// VerifyBolt validates the pages of an existing bbolt file, and returns a *CorruptionError if the
// file is missing or corrupt. Call it before OpenBolt. The file must not be written during the
// call.
func VerifyBolt(path string) error {
	err := boltfile.Verify(path, storeSchema)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return &CorruptionError{path, "it is missing"}
	case boltfile.IsCorrupt(err):
		return &CorruptionError{path, err.Error()}
	}
	return err
}

// storeSchema returns the check for a bucket's keys, or nil for a bucket that the store does not use.
func storeSchema(bucket string) func(key []byte) bool {
	switch bucket {
	case bucketLogs:
		return func(key []byte) bool { return len(key) == 8 } // a log index
	case bucketConf:
		return func(key []byte) bool { return slices.Contains(confKeys, string(key)) }
	}
	return nil
}
