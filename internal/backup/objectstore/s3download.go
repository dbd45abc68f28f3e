package objectstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
)

var errNoRanges = errors.New("the store ignores the Range header")

// GetFrom opens an object at an offset. If the store cannot start there, GetFrom skips the earlier
// bytes, and returns io.EOF if there are too few.
func GetFrom(ctx context.Context, s Store, name string, offset int64) (io.ReadCloser, error) {
	if b, ok := s.(*bucket); ok {
		if r, err := b.getFrom(ctx, name, offset); !errors.Is(err, errNoRanges) {
			return r, err
		}
	}
	r, err := s.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	if _, err := io.CopyN(io.Discard, r, offset); err != nil {
		_ = r.Close() // the read has already failed
		return nil, err
	}
	return r, nil
}

func (b *bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	return b.getFrom(ctx, name, 0)
}

func (b *bucket) getFrom(ctx context.Context, name string, offset int64) (io.ReadCloser, error) {
	if err := checkNames(name); err != nil {
		return nil, err
	}
	d := &resumingDownload{ctx: ctx, bucket: b, name: name, offset: offset}
	if err := d.request(); err != nil {
		return nil, err
	}
	return d, nil
}

// lacks reports whether a listing succeeds and does not contain an object.
func (b *bucket) lacks(ctx context.Context, name string) bool {
	for o, err := range b.List(ctx, name, "") {
		return err == nil && o.Name != name
	}
	return true
}

// resumingDownload requests the rest of an object whenever a response breaks off after delivering
// some of it, as it does behind a proxy that limits the size or duration of responses.
type resumingDownload struct {
	ctx        context.Context
	bucket     *bucket
	name, etag string
	body       *download
	// began is the offset at which body starts.
	began, offset int64
}

// request replaces the body with one that starts at the offset.
func (d *resumingDownload) request() error {
	b := d.bucket
	ctx, timer := withStallTimer(d.ctx)
	defer timer.Pause()
	c, err := b.connector.connect(ctx)
	if err != nil {
		timer.Close()
		return b.failure("read", d.name, err)
	}
	var options minio.GetObjectOptions
	if d.offset > 0 {
		options.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
	}
	explain := func(err error) error { return b.failure("read", d.name, causeOr(ctx, c.explain(err))) }
	var content io.ReadCloser
	var info minio.ObjectInfo
	var header http.Header
	c, err = b.connector.inBucketRegion(c, func(c *client) (err error) {
		content, info, header, err = c.GetObject(ctx, b.name, b.prefix+d.name, options)
		return err
	})
	if err != nil {
		defer timer.Close()
		// Some proxies replace the store's own error with their page.
		if errors.Is(err, errForeignNotFound) && b.lacks(ctx, d.name) {
			return b.failure("read", d.name, ErrNotFound)
		}
		return explain(err)
	}
	body := &download{ctx, timer, content, explain}
	switch {
	case d.offset > 0 && !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset)):
		return errors.Join(errNoRanges, body.Close())
	case d.body != nil && info.ETag != d.etag:
		return errors.Join(errors.New("the object was replaced"), body.Close())
	}
	d.body, d.etag, d.began = body, info.ETag, d.offset
	return nil
}

func (d *resumingDownload) Read(b []byte) (int, error) {
	for {
		body := d.body
		n, err := body.Read(b)
		d.offset += int64(n)
		// A stall has ended the body's context, and is for the caller to handle.
		if !errors.Is(err, ErrUnreachable) || body.ctx.Err() != nil || d.offset == d.began || d.request() != nil {
			return n, err
		}
		_ = body.Close() // the read has already failed
		if n > 0 {
			return n, nil
		}
	}
}

func (d *resumingDownload) Close() error { return d.body.Close() }
