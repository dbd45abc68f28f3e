// Package objectstore stores named, immutable objects in a directory or an S3-compatible bucket.
// The continuous backup is built on it.
//
// Every operation returns promptly when its context ends, and fails if the store makes no progress
// for a minute. A Put or Delete that failed may still take effect, even later.
package objectstore

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"strings"
	"time"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// Object describes a stored object.
type Object struct {
	Name     string // slash-separated and relative to the store's location
	Size     int64
	Modified time.Time // from the store's clock, which may have a resolution of one second
}

// Store is a set of objects. It is safe for concurrent use, also by several processes.
type Store interface {
	// Put stores or replaces an object, which becomes visible only when it is complete and durable.
	// Content of unknown length is streamed in bounded memory, and a *bytes.Reader is sent in one
	// request. If content returns an error, nothing becomes visible. Put does not interrupt a Read
	// of content, so content that can block must also end with ctx.
	Put(ctx context.Context, name string, content io.Reader) error
	// Get opens an object, or returns ErrNotFound. The context also applies to reading it.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List yields, in lexical order, the objects whose names start with prefix and sort after the
	// name after. That must not be the name of a directory, whose objects SeaweedFS would skip. An
	// error ends the sequence. The caller may stop early.
	List(ctx context.Context, prefix, after string) iter.Seq2[Object, error]
	// Directories returns the sorted names, without prefix or slashes, of the directories that are
	// one level below prefix, which is empty or ends in a slash. Some stores include empty ones.
	Directories(ctx context.Context, prefix string) ([]string, error)
	// Delete removes objects in no particular order. A missing object is not an error.
	Delete(ctx context.Context, names ...string) error
	// RemoveIncomplete removes the multipart uploads or temporary files under prefix that are older
	// than before. A Put that is still writing one of them fails. It keeps uploads whose age the
	// store does not report.
	RemoveIncomplete(ctx context.Context, prefix string, before time.Time) error
	// String returns the location, which contains no credentials.
	String() string
}

// checkNames rejects names that would leave the location, or that some store could not list.
func checkNames(names ...string) error {
	for _, name := range names {
		if !fs.ValidPath(name) || name == "." || strings.Contains(name, `\`) || durable.Target(name) != "" {
			return fmt.Errorf("invalid object name %q", name)
		}
	}
	return nil
}
