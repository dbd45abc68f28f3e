package workload

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	blobKeys = 4
	// blobRate limits the bytes per second that one worker writes, so that a small machine can
	// handle the load.
	blobRate = 256 << 10
)

// Blobs writes and reads registers with values of up to limit bytes. The history records the
// checksums of the values.
func Blobs(limit int) Workload {
	return Workload{
		Name: "blob",
		Step: func(ctx context.Context, w *Worker) {
			key := fmt.Sprint("blob/", w.Random.IntN(blobKeys))
			if w.Random.IntN(4) == 0 {
				_ = w.getBlob(ctx, key) // the result is recorded
				return
			}
			size := max(unitLength, limit>>w.Random.IntN(8))
			w.putBlob(ctx, key, bytes.Repeat([]byte(w.unique()), size/unitLength+1)[:size])
			Sleep(ctx, time.Duration(size)*time.Second/blobRate)
		},
		Final: func(ctx context.Context, w *Worker) (err error) {
			for i := range blobKeys {
				err = errors.Join(err, w.getBlob(ctx, fmt.Sprint("blob/", i)))
			}
			return err
		},
	}
}

func (w *Worker) putBlob(ctx context.Context, key string, value []byte) {
	op := history.Operation{Kind: history.Put, Key: key, Argument: checksum(value)}
	w.write(ctx, op, func(ctx context.Context) (client.Meta, int64, error) {
		r, err := w.Client.Put(ctx, key, value)
		return r.Meta, 0, err
	}, noNumber)
}

func (w *Worker) getBlob(ctx context.Context, key string) error {
	op := history.Operation{Kind: history.Get, Key: key}
	_, err := w.read(ctx, op, func(ctx context.Context, op *history.Operation) (client.Meta, error) {
		r, err := w.Client.Get(ctx, key)
		if err == nil {
			op.Answer = checksum(r.Value)
		}
		return r.Meta, err
	})
	return err
}

func checksum(value []byte) string { return fmt.Sprintf("%d:%.8x", len(value), sha256.Sum256(value)) }
