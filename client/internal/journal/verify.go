package journal

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/kvonce/kvonce/internal/sys/boltfile"
)

// maxWindow exceeds the window of any registration. It bounds the work of resuming a client.
const maxWindow = 1 << 20

// corruptf describes corruption, and adds the remedy.
func corruptf(format string, args ...any) error {
	return fmt.Errorf("the journal is corrupt (%w); check which of its writes were applied before you remove it, "+
		"because a new journal repeats every label", fmt.Errorf(format, args...))
}

// verify rejects a corrupt journal, in which BoltDB would panic or overlook a label. It does not
// change the file.
func verify(path string) (err error) {
	if info, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil || info.Size() == 0 {
		return err
	}
	// This locks out writers, and reads only the meta pages.
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockWait})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return err
	} else if err != nil {
		return cmp.Or(verifyPages(path), err) // BoltDB does not tell corruption from a failed read.
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	if err := verifyPages(path); err != nil {
		return err
	}
	return db.View(verifyRecords)
}

func verifyPages(path string) error {
	err := boltfile.Verify(path, boltfile.AnyKeys) // A newer format may have other buckets.
	if boltfile.IsCorrupt(err) {
		return corruptf("%w", err)
	}
	return err
}

// verifyRecords checks that the buckets agree with each other.
func verifyRecords(tx *bbolt.Tx) error {
	if tx.ID() <= 1 {
		return nil // Nothing was ever committed, not even the buckets.
	}
	client := tx.Bucket(clientBucket)
	if client == nil || decodeUint64(client.Get(formatKey)) == 0 {
		return corruptf("its format version is missing")
	} else if decodeUint64(client.Get(formatKey)) != format {
		return errFormat
	}
	for _, name := range buckets {
		if tx.Bucket(name) == nil {
			return corruptf("bucket %s is missing", name)
		}
	}
	if err := cmp.Or(client.ForEach(verifyClientKey), tx.Bucket(ageBucket).ForEach(verifyNumberedKey),
		tx.Bucket(requestBucket).ForEach(verifyNumberedKey), tx.Bucket(responseBucket).ForEach(verifyResponse)); err != nil {
		return err
	}
	unresolved, err := verifyRequests(tx)
	if err != nil {
		return err
	}
	return verifyLabels(tx, unresolved)
}

func verifyClientKey(key, _ []byte) error {
	if !slices.ContainsFunc(clientKeys, func(known []byte) bool { return bytes.Equal(known, key) }) {
		return corruptf("unknown key %q", key)
	}
	return nil
}

func verifyNumberedKey(key, _ []byte) error {
	if len(key) < 8 {
		return corruptf("key %q is truncated", key)
	}
	return nil
}

func verifyResponse(label, value []byte) error {
	if len(value) < 8 {
		return corruptf("the response of label %q is truncated", label)
	}
	return nil
}

// verifyRequests checks that the unresolved requests can be resumed, and returns their labels.
func verifyRequests(tx *bbolt.Tx) (map[string]bool, error) {
	client, labels := tx.Bucket(clientBucket), map[string]bool{}
	registered, next := client.Get(registeredKey) != nil, decodeUint64(client.Get(nextKey))
	return labels, tx.Bucket(requestBucket).ForEach(func(key, _ []byte) error {
		seq, label := decodeUint64(key), key[8:]
		if registered && (seq >= next || next-seq > maxWindow) {
			return corruptf("request %d is unresolved, but the next sequence number is %d", seq, next)
		}
		if registered && len(label) > 0 && tx.Bucket(commandBucket).Get(label) == nil {
			return corruptf("label %q has lost its command", label)
		}
		labels[string(label)] = true
		return nil
	})
}

// verifyLabels checks that each labeled command is unresolved or has a response. Any other command
// would be sent again.
func verifyLabels(tx *bbolt.Tx, unresolved map[string]bool) error {
	responses := tx.Bucket(responseBucket).Cursor()
	resolved, _ := responses.First()
	return tx.Bucket(commandBucket).ForEach(func(label, _ []byte) error {
		for resolved != nil && bytes.Compare(resolved, label) < 0 {
			resolved, _ = responses.Next()
		}
		if !bytes.Equal(resolved, label) && !unresolved[string(label)] {
			return corruptf("label %q has lost its response", label)
		}
		return nil
	})
}
