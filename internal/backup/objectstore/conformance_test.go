package objectstore_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
)

func TestMemoryConforms(t *testing.T) {
	t.Parallel()
	conform(t, 100_000, func(*testing.T) objectstore.Store { return storetest.NewMemory() })
}

func TestDirectoryConforms(t *testing.T) {
	t.Parallel()
	conform(t, 100_000, func(t *testing.T) objectstore.Store { return open(t, filepath.Join(t.TempDir(), "new")) })
}

// conform runs the cases that every store must pass. An object of the size large needs several
// writes or requests.
func conform(t *testing.T, large int, newStore func(*testing.T) objectstore.Store) {
	for name, run := range map[string]func(*testing.T, objectstore.Store){
		"objects":     conformObjects,
		"listing":     conformListing,
		"cancelled":   conformCancelled,
		"stream":      func(t *testing.T, s objectstore.Store) { conformStream(t, s, large) },
		"failed read": func(t *testing.T, s objectstore.Store) { conformFailedContent(t, s, large) },
	} {
		t.Run(name, func(t *testing.T) { run(t, newStore(t)) })
	}
}

func conformObjects(t *testing.T, s objectstore.Store) {
	require.Empty(t, list(t, s, "", ""))
	_, err := s.Get(t.Context(), "a/b")
	require.ErrorIs(t, err, objectstore.ErrNotFound)
	for _, content := range []string{"first", "", "replaced"} {
		require.NoError(t, s.Put(t.Context(), "a/b", bytes.NewReader([]byte(content))))
		require.Equal(t, content, string(get(t, s, "a/b")))
	}
	for o, err := range s.List(t.Context(), "", "") {
		require.NoError(t, err)
		require.EqualValues(t, len("replaced"), o.Size)
		require.WithinDuration(t, time.Now(), o.Modified, 10*time.Minute)
	}
	require.NoError(t, s.RemoveIncomplete(t.Context(), "", time.Now().Add(time.Hour)))
	require.NoError(t, objectstore.Check(t.Context(), s))
	require.Equal(t, []string{"a/b"}, list(t, s, "", ""))
	require.NoError(t, s.Delete(t.Context()))
	require.NoError(t, s.Delete(t.Context(), "missing/object", "a/b"))
	require.Empty(t, list(t, s, "", ""))
}

func conformListing(t *testing.T, s objectstore.Store) {
	all := []string{"a/1", "a/b/1", "a/b/2 +=%é", "a/c/1", "a0", "b/1"}
	for _, name := range all {
		put(t, s, name)
	}
	require.Equal(t, all, list(t, s, "", ""))
	require.Equal(t, all[:5], list(t, s, "a", ""))
	require.Equal(t, all[1:3], list(t, s, "a/b", ""))
	require.Equal(t, all[2:4], list(t, s, "a/", "a/b/1"))
	require.Equal(t, all[1:4], list(t, s, "a/", "a/a/9"))
	require.Equal(t, all[1:4], list(t, s, "a/", "a/b/0."))
	require.Equal(t, all[3:], list(t, s, "", "a/b/3"))
	require.Equal(t, all[5:], list(t, s, "b/", "a/b/1"))
	require.Empty(t, list(t, s, "a/", "b"))
	require.Empty(t, list(t, s, "c/", ""))
	require.Equal(t, []string{"a", "b"}, directories(t, s, ""))
	require.Equal(t, []string{"b", "c"}, directories(t, s, "a/"))
	require.Empty(t, directories(t, s, "c/"))
	require.Equal(t, all[2], string(get(t, s, all[2])))
	for o, err := range s.List(t.Context(), "", "") {
		require.NoError(t, err)
		require.Equal(t, all[0], o.Name)
		break
	}
}

func conformCancelled(t *testing.T, s objectstore.Store) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for name, operation := range operations(s) {
		require.ErrorIs(t, operation(ctx), context.Canceled, name)
	}
	require.Empty(t, list(t, s, "", ""))
}

func conformStream(t *testing.T, s objectstore.Store, large int) {
	for _, size := range []int{0, 10, large} {
		content := random(size)
		require.NoError(t, s.Put(t.Context(), "stream", iotest.HalfReader(bytes.NewReader(content))))
		require.True(t, bytes.Equal(content, get(t, s, "stream")), "size %d", size)
	}
}

func conformFailedContent(t *testing.T, s objectstore.Store, large int) {
	put(t, s, "old")
	// A truncated source must not be mistaken for the short last part of an upload.
	for size, failure := range map[int]error{0: errors.New("failed"), 10: io.ErrUnexpectedEOF, large: io.ErrUnexpectedEOF} {
		for _, name := range []string{"old", "new/object"} {
			content := io.MultiReader(bytes.NewReader(random(size)), iotest.ErrReader(failure))
			require.ErrorIs(t, s.Put(t.Context(), name, content), failure)
		}
	}
	require.Equal(t, []string{"old"}, list(t, s, "", ""))
	require.Equal(t, "old", string(get(t, s, "old")))
}

// operations returns one call of each method.
func operations(s objectstore.Store) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"Put":              func(ctx context.Context) error { return s.Put(ctx, "a/b", strings.NewReader("content")) },
		"Get":              func(ctx context.Context) error { _, err := s.Get(ctx, "a/b"); return err },
		"Directories":      func(ctx context.Context) error { _, err := s.Directories(ctx, ""); return err },
		"Delete":           func(ctx context.Context) error { return s.Delete(ctx, "a/b") },
		"RemoveIncomplete": func(ctx context.Context) error { return s.RemoveIncomplete(ctx, "", time.Now()) },
		"List": func(ctx context.Context) (err error) {
			for _, err = range s.List(ctx, "", "") {
			}
			return err
		},
	}
}

func open(t *testing.T, location string) objectstore.Store {
	t.Helper()
	s, err := objectstore.Open(location)
	require.NoError(t, err)
	return s
}

// put stores an object whose content is its name.
func put(t *testing.T, s objectstore.Store, name string) {
	t.Helper()
	require.NoError(t, s.Put(t.Context(), name, bytes.NewReader([]byte(name))))
}

func get(t *testing.T, s objectstore.Store, name string) []byte {
	t.Helper()
	r, err := s.Get(t.Context(), name)
	require.NoError(t, err)
	defer r.Close()
	content, err := io.ReadAll(r)
	require.NoError(t, err)
	return content
}

func list(t *testing.T, s objectstore.Store, prefix, after string) (names []string) {
	t.Helper()
	for o, err := range s.List(t.Context(), prefix, after) {
		require.NoError(t, err)
		names = append(names, o.Name)
	}
	return names
}

func directories(t *testing.T, s objectstore.Store, prefix string) []string {
	t.Helper()
	names, err := s.Directories(t.Context(), prefix)
	require.NoError(t, err)
	return names
}

func random(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}
