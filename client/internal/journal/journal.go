// Package journal persists a client's identity, unresolved requests and labeled responses in a
// BoltDB file, so that the client can resume after a crash.
package journal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// lockWait is how long Open waits for another process to release the file lock, in case that
// process is about to exit.
const lockWait = 500 * time.Millisecond

// format is the version of the journal's file format.
const format = 1

var (
	// ErrLocked means that another process, or another client in this process, has the file open.
	ErrLocked = errors.New("journal is in use by another client")
	// errFormat means that the journal was written in a newer file format.
	errFormat = errors.New("unsupported journal format; open it with the version that wrote it")
)

// BoltDB buckets, and the keys in clientBucket.
var (
	clientBucket   = []byte("client")   // the client's identity, under the keys below
	requestBucket  = []byte("requests") // sequence number and label -> unresolved write
	commandBucket  = []byte("commands") // label -> command
	responseBucket = []byte("answers")  // label -> cluster time and response, if any
	ageBucket      = []byte("ages")     // age index: cluster time and label, oldest first
	formatKey      = []byte("format")
	clusterIDKey   = []byte("incarnation")
	secretKey      = []byte("secret")
	registeredKey  = []byte("registered")
	nextKey        = []byte("next")
	outdatedKey    = []byte("outdated")

	buckets    = [][]byte{clientBucket, requestBucket, commandBucket, responseBucket, ageBucket}
	clientKeys = [][]byte{formatKey, clusterIDKey, secretKey, registeredKey, nextKey, outdatedKey}
)

// Journal is an open journal file. It is safe for concurrent use.
type Journal struct {
	db *bbolt.DB

	// writing is locked for the whole duration of a write, including its fsync, so that a write
	// never overtakes an earlier write that it depends on.
	writing sync.Mutex
	// failed is the first write error. After a failed fsync the contents of the disk are unknown,
	// so no further write is attempted.
	failed error
}

// Open opens a journal, creating it if necessary. It returns ErrLocked if another client has the
// file open. It rejects a corrupt file, and leaves it unchanged.
func Open(path string) (*Journal, error) {
	j, err := openChecked(path)
	if errors.Is(err, bolterrors.ErrTimeout) {
		err = ErrLocked
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return j, nil
}

func openChecked(path string) (*Journal, error) {
	if err := durable.PrepareBolt(path); err != nil {
		return nil, err
	}
	if err := verify(path); err != nil {
		return nil, err
	}
	return openUnchecked(path)
}

func openUnchecked(path string) (*Journal, error) {
	if err := durable.RewriteBoltHead(path, lockWait); err != nil {
		return nil, err
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: lockWait, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType})
	if err != nil {
		return nil, err
	}
	if err = db.Update(prepare); err == nil {
		err = durable.SyncParent(path)
	}
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Journal{db: db}, nil
}

// prepare creates any missing buckets and checks the file's format version.
func prepare(tx *bbolt.Tx) error {
	for _, name := range buckets {
		if _, err := tx.CreateBucketIfNotExists(name); err != nil {
			return err
		}
	}
	b := tx.Bucket(clientBucket)
	if f := b.Get(formatKey); f != nil && decodeUint64(f) != format {
		return errFormat
	}
	return errors.Join(b.Put(formatKey, encodeUint64(format)), dropOrphanedRequests(tx))
}

// orphanTime is the cluster time stored for the label of an orphaned request. The request's outcome
// is unknown, so the label never expires.
const orphanTime = 1 << 62

// dropOrphanedRequests deletes the requests that release 0.1.0 could leave when a registration ended.
// Nothing resumes them, and under the next registration they would look like corruption.
func dropOrphanedRequests(tx *bbolt.Tx) error {
	if client := tx.Bucket(clientBucket); client.Get(registeredKey) != nil || client.Get(nextKey) != nil {
		return nil
	}
	requests := tx.Bucket(requestBucket).Cursor()
	for key, _ := requests.First(); key != nil; key, _ = requests.First() {
		if label := key[8:]; len(label) > 0 && tx.Bucket(responseBucket).Get(label) == nil {
			if err := storeResponse(tx, string(label), nil, orphanTime); err != nil {
				return err
			}
		}
		if err := requests.Delete(); err != nil {
			return err
		}
	}
	return nil
}

// Write applies the changes returned by the take function, and blocks until they and all earlier
// changes are on disk. Concurrent writers share an fsync: Write calls take only when no other write
// is in progress, and take should return all pending changes.
func (j *Journal) Write(take func() []Change) error {
	j.writing.Lock()
	defer j.writing.Unlock()
	if j.failed != nil {
		return j.failed
	}
	changes := take()
	if len(changes) == 0 {
		return nil
	}
	j.failed = j.db.Update(func(tx *bbolt.Tx) error {
		for _, change := range changes {
			if err := change(tx); err != nil {
				return err
			}
		}
		return nil
	})
	return j.failed
}

// Close closes the file.
func (j *Journal) Close() error { return j.db.Close() }

func decodeUint64(b []byte) uint64 {
	if len(b) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}
