package objectstore

import (
	"bytes"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/kvonce/kvonce/internal/sys/nonblock"
)

const (
	maxParts = 10_000
	// partPatience is how long a part is retried, so that a short outage does not waste an upload.
	partPatience = 30 * time.Second
	// completionLimit replaces stallLimit while S3 assembles the parts, which can take minutes.
	completionLimit = 15 * time.Minute
	abortLimit      = 10 * time.Second
)

// partSize returns the size of a part, which is also the memory that an upload needs. Some stores
// require equal parts, so the size grows only after 117 GB. All parts together hold 318 GB.
func partSize(number int) int {
	if number <= 7000 {
		return 16 << 20
	}
	return 64 << 20
}

func (b *bucket) Put(ctx context.Context, name string, content io.Reader) error {
	if err := checkNames(name); err != nil {
		return err
	}
	size := partSize(1)
	if r, ok := content.(*bytes.Reader); ok {
		size = r.Len() + 1 // one more, so that fill reaches the end
	}
	first, last, err := fill(content, make([]byte, size))
	if err == nil && last {
		err = b.putWhole(ctx, b.prefix+name, first)
	} else if err == nil {
		err = b.putParts(ctx, b.prefix+name, first, content)
	}
	return b.failure("write", name, err)
}

// fill reads until buf is full or r ends. Unlike io.ReadFull, it tells the end of r from a failure
// with io.ErrUnexpectedEOF.
func fill(r io.Reader, buf []byte) (filled []byte, last bool, err error) {
	n := 0
	for n < len(buf) && err == nil {
		var read int
		read, err = r.Read(buf[n:])
		n += read
	}
	if err == io.EOF {
		return buf[:n], true, nil
	}
	return buf[:n], false, err
}

func (b *bucket) putWhole(ctx context.Context, key string, content []byte) error {
	md5Sum, sha256Sum := checksums(content)
	return b.request(ctx, func(ctx context.Context, c *client, timer *nonblock.StallTimer) error {
		body := &requestBody{content: bytes.NewReader(content), timer: timer}
		defer body.detach()
		options := minio.PutObjectOptions{DisableContentSha256: true} // it would hash the content again
		info, err := c.PutObject(ctx, b.name, key, body, int64(len(content)), md5Sum, sha256Sum, options)
		if err == nil && info.ETag == "" { // some web servers accept every request
			return errors.New("the response has no ETag")
		}
		return err
	})
}

func (b *bucket) putParts(ctx context.Context, key string, first []byte, rest io.Reader) error {
	var id string
	err := b.request(ctx, func(ctx context.Context, c *client, _ *nonblock.StallTimer) (err error) {
		id, err = c.NewMultipartUpload(ctx, b.name, key, minio.PutObjectOptions{})
		return err
	})
	if err != nil {
		return err
	}
	parts, err := b.sendParts(ctx, key, id, first, rest)
	if err == nil {
		err = b.request(ctx, func(ctx context.Context, c *client, timer *nonblock.StallTimer) error {
			timer.Allow(completionLimit)
			_, err := c.CompleteMultipartUpload(ctx, b.name, key, id, parts, minio.PutObjectOptions{})
			return err
		})
	}
	if err != nil {
		// The store charges for the parts until they are removed, so this outlives a cancelled Put.
		aborted := make(chan error, 1)
		go func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortLimit)
			defer cancel()
			aborted <- b.abort(ctx, key, id)
		}()
		_ = await(ctx, aborted) // RemoveIncomplete tries again
	}
	return err
}

func (b *bucket) sendParts(ctx context.Context, key, id string, buf []byte, rest io.Reader) ([]minio.CompletePart, error) {
	var parts []minio.CompletePart
	for number, last := 1, false; len(buf) > 0; number++ {
		if number > maxParts {
			return nil, fmt.Errorf("the object needs more than the %d parts that S3 allows", maxParts)
		}
		etag, err := b.sendPart(ctx, key, id, number, buf)
		if err != nil {
			return nil, err
		}
		if parts = append(parts, minio.CompletePart{PartNumber: number, ETag: etag}); last {
			break
		}
		if size := partSize(number + 1); size != len(buf) {
			buf = make([]byte, size)
		}
		if buf, last, err = fill(rest, buf); err != nil {
			return nil, err
		}
	}
	return parts, nil
}

func (b *bucket) sendPart(ctx context.Context, key, id string, number int, content []byte) (etag string, err error) {
	options := minio.PutObjectPartOptions{DisableContentSha256: true}
	options.Md5Base64, options.Sha256Hex = checksums(content)
	for began := time.Now(); ; {
		err = b.request(ctx, func(ctx context.Context, c *client, timer *nonblock.StallTimer) error {
			body := &requestBody{content: bytes.NewReader(content), timer: timer}
			defer body.detach()
			part, err := c.PutObjectPart(ctx, b.name, key, id, number, body, int64(len(content)), options)
			etag = part.ETag
			return err
		})
		if !errors.Is(err, ErrUnreachable) || time.Since(began) > partPatience {
			return etag, err
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
}

func (b *bucket) abort(ctx context.Context, key, id string) error {
	return b.request(ctx, func(ctx context.Context, c *client, _ *nonblock.StallTimer) error {
		return c.AbortMultipartUpload(ctx, b.name, key, id)
	})
}

// checksums returns the two checksums that the store verifies. Every store knows Content-MD5, and
// Object Lock requires it. The SHA-256 is part of the request's signature.
func checksums(content []byte) (md5Base64, sha256Hex string) {
	m, s := md5.Sum(content), sha256.Sum256(content)
	return base64.StdEncoding.EncodeToString(m[:]), hex.EncodeToString(s[:])
}

// requestBody reports an upload's progress to its timer. It needs a lock, because the HTTP client
// can still be reading it after a request has failed.
type requestBody struct {
	mu      sync.Mutex
	content *bytes.Reader
	timer   *nonblock.StallTimer
}

func (r *requestBody) Read(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, err := r.content.Read(b)
	if n > 0 {
		r.timer.Restart()
	}
	return n, err
}

// Seek lets the library retry the request.
func (r *requestBody) Seek(offset int64, whence int) (int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.content.Seek(offset, whence)
}

// detach makes it safe to reuse the content's buffer.
func (r *requestBody) detach() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.content.Reset(nil)
}
