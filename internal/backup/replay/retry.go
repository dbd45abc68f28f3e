package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/sys/backoff"
)

const (
	// patience is how long a failing operation is retried, so that an outage does not undo hours of
	// work.
	patience = 2 * time.Minute
	// firstPatience applies to the first request, when a failure is probably a mistyped location.
	firstPatience = 3 * time.Second
	// quietRetries is the number of retries that precede a warning.
	quietRetries = 3
)

var retryDelays = backoff.New(100*time.Millisecond, 5*time.Second)

// retryingStore repeats failed reads, and resumes interrupted listings and downloads.
type retryingStore struct {
	objectstore.Store
	warn func(error)
}

// retrier paces the attempts of one operation.
type retrier struct {
	warn     func(error)
	failures int // since the last progress
	since    time.Time
}

func (s *retryingStore) retrier() retrier { return retrier{warn: s.warn} }

// again reports whether to repeat an operation that returned err, and waits before it returns true.
func (r *retrier) again(ctx context.Context, err error) bool {
	if err == nil || errors.Is(err, objectstore.ErrNotFound) || errors.Is(err, objectstore.ErrDenied) ||
		errors.Is(err, objectstore.ErrNoBucket) {
		return false
	}
	if r.failures++; r.failures == 1 {
		r.since = time.Now()
	}
	if ctx.Err() != nil || time.Since(r.since) >= patience {
		return false
	}
	if r.failures == quietRetries+1 && r.warn != nil {
		r.warn(fmt.Errorf("%w; retrying", err))
	}
	select {
	case <-time.After(retryDelays.Delay(r.failures - 1)):
		return true
	case <-ctx.Done():
		return false
	}
}

func (s *retryingStore) Directories(ctx context.Context, prefix string) ([]string, error) {
	first, cancel := context.WithTimeout(ctx, firstPatience)
	defer cancel()
	for retry := new(retrier); ; {
		if names, err := s.Store.Directories(ctx, prefix); !retry.again(first, err) {
			return names, err
		}
	}
}

func (s *retryingStore) List(ctx context.Context, prefix, after string) iter.Seq2[objectstore.Object, error] {
	return func(yield func(objectstore.Object, error) bool) {
		for retry, last := s.retrier(), after; ; {
			var failure error
			for o, err := range s.Store.List(ctx, prefix, last) {
				if failure = err; err != nil {
					break
				}
				if last, retry.failures = o.Name, 0; !yield(o, nil) {
					return
				}
			}
			if !retry.again(ctx, failure) {
				if failure != nil {
					yield(objectstore.Object{}, failure)
				}
				return
			}
		}
	}
}

func (s *retryingStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	d := &download{ctx: ctx, store: s.Store, name: name, retry: s.retrier()}
	if err := d.open(); err != nil {
		return nil, err
	}
	return d, nil
}

// download is an object that is being read.
type download struct {
	ctx    context.Context
	store  objectstore.Store
	name   string
	retry  retrier
	body   io.ReadCloser
	offset int64
	err    error // set when the download has failed permanently
}

// open requests the part of the object that was not read yet.
func (d *download) open() (err error) {
	for {
		if d.body, err = objectstore.GetFrom(d.ctx, d.store, d.name, d.offset); errors.Is(err, io.EOF) {
			return fmt.Errorf("%s was replaced during its download", d.name)
		}
		if !d.retry.again(d.ctx, err) {
			return err
		}
	}
}

func (d *download) Read(b []byte) (int, error) {
	for d.err == nil {
		n, err := d.body.Read(b)
		if d.offset += int64(n); n > 0 {
			d.retry.failures = 0
		}
		if err == nil || err == io.EOF {
			return n, err
		}
		if d.err = err; d.retry.again(d.ctx, err) {
			_ = d.Close() // the read has already failed
			d.err = d.open()
		}
		if n > 0 {
			return n, nil
		}
	}
	return 0, d.err
}

func (d *download) Close() error {
	body := d.body
	if d.body = nil; body == nil {
		return nil
	}
	return body.Close()
}
