// Package boltfile validates a bbolt file before bbolt reads it. bbolt trusts page contents, so a
// corrupt file can make it panic in its own goroutines, exhaust memory, overlook keys, or silently
// roll back one transaction.
package boltfile

import (
	"errors"
	"fmt"
	"os"
)

// Schema returns a function that accepts the keys of a top-level bucket, or nil if the file must
// not have that bucket.
type Schema func(bucket string) func(key []byte) bool

// AnyKeys is the schema that accepts all top-level buckets and their keys.
func AnyKeys(string) func([]byte) bool { return func([]byte) bool { return true } }

// IsCorrupt reports whether an error from [Verify] describes corruption, rather than a failed read.
func IsCorrupt(err error) bool {
	_, ok := errors.AsType[*pageError](err)
	return ok
}

// Verify checks the structure of all pages that are in use. It rejects nested buckets, and cannot
// detect a changed value. The file must not be written during the call.
func Verify(path string, schema Schema) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // the file is read-only
	info, err := f.Stat()
	if err != nil {
		return err
	}
	p, root, err := openPages(f, info.Size())
	if err != nil {
		return err
	}
	return p.walk(root, func(name, value []byte, isBucket bool) error {
		known := schema(string(name))
		if known == nil || !isBucket {
			return &pageError{fmt.Sprintf("unknown bucket %q", name)}
		}
		return p.walkBucket(value, func(key, _ []byte, isBucket bool) error {
			if isBucket || !known(key) {
				return &pageError{fmt.Sprintf("bucket %s has an unknown key %q", name, key)}
			}
			return nil
		})
	})
}
