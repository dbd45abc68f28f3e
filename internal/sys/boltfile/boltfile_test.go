package boltfile

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/bbolt"
)

// The rules are stricter than bbolt's own check, so they must hold after any commit.
func TestHealthyFilesPass(t *testing.T) {
	for seed := range uint64(2) {
		random, path := rand.New(rand.NewPCG(seed, 0)), filepath.Join(t.TempDir(), "db")
		// Small pages make a deep tree.
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: minPageSize, NoSync: true, NoFreelistSync: seed%2 == 0})
		require.NoError(t, err)
		for commit := range 150 {
			require.NoError(t, db.Update(func(tx *bbolt.Tx) error {
				b, err := tx.CreateBucketIfNotExists([]byte("bucket"))
				for n := random.IntN(3); n >= 0 && err == nil; n-- {
					err = changeRange(b, random)
				}
				return err
			}))
			require.NoError(t, Verify(path, AnyKeys), "seed %d, commit %d", seed, commit)
		}
		require.NoError(t, db.Close())
	}
}

// changeRange writes or deletes between one key and all of them.
func changeRange(b *bbolt.Bucket, random *rand.Rand) (err error) {
	const keys = 512
	first, count, write := random.IntN(keys), 1<<random.IntN(10), random.IntN(2) == 0
	for i := 0; i < count && err == nil; i++ {
		if key := fmt.Appendf(nil, "%0100d", (first+i)%keys); write {
			err = b.Put(key, make([]byte, random.IntN(1<<random.IntN(12))))
		} else {
			err = b.Delete(key)
		}
	}
	return err
}
