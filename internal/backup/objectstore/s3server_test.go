package objectstore_test

import (
	"bytes"
	"fmt"
	"net/url"
	"slices"
	"testing"
	"testing/iotest"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
)

// twoParts is the size of an object that needs a multipart upload.
const twoParts = 16<<20 + 1000

func TestS3Conforms(t *testing.T) {
	t.Parallel()
	server := s3server.Start(t)
	conform(t, twoParts, func(t *testing.T) objectstore.Store { return server.Open(t, server.NewLocation()) })

	t.Run("failed uploads were aborted", func(t *testing.T) { require.Empty(t, uploads(t, server)) })
	t.Run("incomplete uploads", func(t *testing.T) { testIncompleteUploads(t, server) })
	t.Run("missing bucket", func(t *testing.T) {
		s := server.Open(t, "s3://missing/prefix")
		require.ErrorIs(t, operations(s)["List"](t.Context()), objectstore.ErrNoBucket)
		require.ErrorIs(t, operations(s)["Get"](t.Context()), objectstore.ErrNoBucket)
	})
	t.Run("content of exactly one part", func(t *testing.T) {
		s, content := server.Open(t, server.NewLocation()), random(16<<20)
		require.NoError(t, s.Put(t.Context(), "object", iotest.HalfReader(bytes.NewReader(content))))
		require.True(t, bytes.Equal(content, get(t, s, "object")))
	})
	// moto checks no credentials, and needs several seconds of CPU time for a thousand objects.
	// Mock servers cover both in every run.
	if server.SeaweedFS {
		t.Run("wrong credentials", func(t *testing.T) { testWrongCredentials(t, server) })
		t.Run("several pages", func(t *testing.T) { testSeveralPages(t, server.Open(t, server.NewLocation())) })
	}
}

func uploads(t *testing.T, server *s3server.Server) (keys []string) {
	page, err := server.Client(t).ListMultipartUploads(t.Context(), s3server.Bucket, "", "", "", "", 1000)
	require.NoError(t, err)
	for _, upload := range page.Uploads {
		keys = append(keys, upload.Key)
	}
	return keys
}

func testIncompleteUploads(t *testing.T, server *s3server.Server) {
	u, err := url.Parse(server.Location)
	require.NoError(t, err)
	s, prefix := server.Open(t, server.Location), u.Path[1:]
	keys := []string{prefix + "/a/base", prefix + "/b/base", prefix + "2/a/base"}
	for _, key := range keys {
		_, err := server.Client(t).NewMultipartUpload(t.Context(), s3server.Bucket, key, minio.PutObjectOptions{})
		require.NoError(t, err)
	}
	require.Empty(t, list(t, s, "", ""))
	require.NoError(t, s.RemoveIncomplete(t.Context(), "a/", time.Now().Add(-time.Hour)))
	require.ElementsMatch(t, keys, uploads(t, server))
	require.NoError(t, s.RemoveIncomplete(t.Context(), "a/", time.Now().Add(time.Hour)))
	if server.SeaweedFS { // it does not report when an upload began
		require.ElementsMatch(t, keys, uploads(t, server))
	} else {
		require.ElementsMatch(t, keys[1:], uploads(t, server))
	}
}

func testWrongCredentials(t *testing.T, server *s3server.Server) {
	for _, wrong := range []string{"AWS_ACCESS_KEY_ID=wrong-value", "AWS_SECRET_ACCESS_KEY=wrong-value"} {
		s, err := objectstore.OpenWithEnv(server.Location, s3server.Getenv(append(slices.Clone(server.Env), wrong)))
		require.NoError(t, err)
		for name, operation := range operations(s) {
			err := operation(t.Context())
			require.ErrorIs(t, err, objectstore.ErrDenied, name)
			require.NotContains(t, err.Error(), "wrong-value")
		}
	}
}

func testSeveralPages(t *testing.T, s objectstore.Store) {
	var names []string
	var group errgroup.Group
	group.SetLimit(8)
	for i := range 2100 {
		name := fmt.Sprintf("log/%d/%04d", i/700, i)
		names = append(names, name)
		group.Go(func() error { return s.Put(t.Context(), name, bytes.NewReader([]byte(name))) })
	}
	require.NoError(t, group.Wait())
	require.Equal(t, names, list(t, s, "log/", ""))
	require.Equal(t, names[701:], list(t, s, "log/", names[700]))
	require.NoError(t, s.Delete(t.Context(), names...))
	require.Empty(t, list(t, s, "", ""))
}
