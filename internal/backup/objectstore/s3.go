package objectstore

import (
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

// maxKeys is the most objects that S3 lists or deletes in one request.
const maxKeys = 1000

// bucket stores objects under a prefix of an S3 bucket.
type bucket struct {
	location  string
	name      string
	prefix    string // empty, or ending in a slash
	connector *connector
}

func (b *bucket) String() string { return b.location }

func (b *bucket) failure(operation, name string, err error) error {
	return failure(operation, "s3://"+b.name+"/"+b.prefix+name, err)
}

// request calls f with a client and a context that ends when the request stalls.
func (b *bucket) request(ctx context.Context, f func(context.Context, *client, *nonblock.StallTimer) error) error {
	ctx, timer := withStallTimer(ctx)
	defer timer.Close()
	c, err := b.connector.connect(ctx)
	if err != nil {
		return err
	}
	c, err = b.connector.inBucketRegion(c, func(c *client) error { return f(ctx, c, timer) })
	return causeOr(ctx, c.explain(err))
}

func (b *bucket) List(ctx context.Context, prefix, after string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		options := minio.ListObjectsOptions{Prefix: b.prefix + prefix, Recursive: true}
		if after != "" && after >= prefix {
			options.StartAfter = b.prefix + after
		}
		err := b.list(ctx, options, func(o Object) bool {
			// Consoles create an empty object for each directory.
			return o.Name <= after || strings.HasSuffix(o.Name, "/") || yield(o, nil)
		})
		if err != nil {
			yield(Object{}, b.failure("list", prefix, err))
		}
	}
}

func (b *bucket) Directories(ctx context.Context, prefix string) ([]string, error) {
	var names []string
	err := b.list(ctx, minio.ListObjectsOptions{Prefix: b.prefix + prefix}, func(o Object) bool {
		if name, ok := strings.CutSuffix(strings.TrimPrefix(o.Name, prefix), "/"); ok && name != "" {
			names = append(names, name)
		}
		return true
	})
	if err != nil {
		return nil, b.failure("list", prefix, err)
	}
	slices.Sort(names)
	return names, nil
}

// list requests one page at a time, each with current credentials, because the caller may be slow.
func (b *bucket) list(ctx context.Context, options minio.ListObjectsOptions, visit func(Object) bool) error {
	options.FetchOwner = new(false)
	for more := true; more; {
		var page []Object
		err := b.request(ctx, func(ctx context.Context, c *client, timer *nonblock.StallTimer) error {
			more = false
			for o := range c.ListObjectsIter(ctx, b.name, options) {
				if o.Err != nil {
					return o.Err
				}
				timer.Restart()
				page = append(page, Object{strings.TrimPrefix(o.Key, b.prefix), o.Size, o.LastModified})
				if more = options.Recursive && len(page) == maxKeys; more {
					options.StartAfter = o.Key
					break
				}
			}
			return ctx.Err() // the library ends a cancelled listing as if it were complete
		})
		if err != nil {
			return err
		}
		for _, o := range page {
			if !visit(o) {
				return nil
			}
		}
	}
	return nil
}

func (b *bucket) Delete(ctx context.Context, names ...string) error {
	if err := checkNames(names...); err != nil {
		return err
	}
	for batch := range slices.Chunk(names, maxKeys) {
		var objects []minio.ObjectInfo
		for _, name := range batch {
			objects = append(objects, minio.ObjectInfo{Key: b.prefix + name})
		}
		err := b.request(ctx, func(ctx context.Context, c *client, timer *nonblock.StallTimer) error {
			results, err := c.RemoveObjectsWithIter(ctx, b.name, slices.Values(objects), minio.RemoveObjectsOptions{})
			if err != nil {
				return err
			}
			for r := range results { // a successful response can still report a failure for each object
				timer.Restart()
				if r.Err != nil && minio.ToErrorResponse(r.Err).Code != minio.NoSuchKey {
					return r.Err
				}
			}
			return ctx.Err()
		})
		if err != nil {
			return b.failure("delete from", "", err)
		}
	}
	return nil
}

func (b *bucket) RemoveIncomplete(ctx context.Context, prefix string, before time.Time) error {
	for page := (minio.ListMultipartUploadsResult{IsTruncated: true}); page.IsTruncated; {
		err := b.request(ctx, func(ctx context.Context, c *client, _ *nonblock.StallTimer) (err error) {
			page, err = c.ListMultipartUploads(ctx, b.name, b.prefix+prefix,
				page.NextKeyMarker, page.NextUploadIDMarker, "", maxKeys)
			return err
		})
		if err != nil {
			return b.failure("list incomplete uploads in", prefix, err)
		}
		for _, upload := range page.Uploads {
			// An upload without a start time may still be running.
			if upload.Initiated.IsZero() || !upload.Initiated.Before(before) || !strings.HasPrefix(upload.Key, b.prefix+prefix) {
				continue
			}
			if err := b.abort(ctx, upload.Key, upload.UploadID); err != nil && !errors.Is(err, errNoUpload) {
				return b.failure("abort an incomplete upload in", prefix, err)
			}
		}
	}
	return nil
}
