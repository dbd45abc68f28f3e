package objectstore_test

import (
	"bytes"
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/objectstore/storetest"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func TestSmallPutIsOneRequestWithChecksums(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(http.ResponseWriter, *http.Request, int) {}, "AWS_REGION=")
		put(t, m, "abc")
		require.Len(t, m.received(), 1)
		r := m.received()[0]
		require.Equal(t, "PUT /bucket/p/abc", r.Method+" "+r.RequestURI)
		require.Equal(t, "kAFQmDzST7DWlj99KOF/cg==", r.Header.Get("Content-MD5"))
		require.Equal(t, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad", r.Header.Get("X-Amz-Content-Sha256"))
	})
}

func TestPutIsRetriedAfterSlowDownAndALostResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(w http.ResponseWriter, _ *http.Request, n int) {
			switch n {
			case 1:
				writeError(w, http.StatusServiceUnavailable, "SlowDown", "Please reduce your request rate.")
			case 2:
				panic(http.ErrAbortHandler)
			}
		})
		put(t, m, "abc")
		content, err := io.ReadAll(m.received()[2].Body)
		require.NoError(t, err)
		require.Equal(t, "abc", string(content))
	})
}

func TestS3FailuresAreTypedAndContainNoCredentials(t *testing.T) {
	for _, c := range []struct {
		status     int
		code, text string
		kind       error
	}{
		{403, "AccessDenied", "access denied (AccessDenied: [redacted] [redacted])", objectstore.ErrDenied},
		{403, "SignatureDoesNotMatch", "credentials are wrong", objectstore.ErrDenied},
		{400, "ExpiredToken", "expired", objectstore.ErrDenied},
		{404, "NoSuchBucket", "create it first", objectstore.ErrNoBucket},
		{503, "SlowDown", "SlowDown", objectstore.ErrUnreachable},
		{301, "PermanentRedirect", "in the region eu-west-1", nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMock(t, func(w http.ResponseWriter, _ *http.Request, _ int) {
				w.Header().Set("X-Amz-Bucket-Region", "eu-west-1")
				writeError(w, c.status, c.code, s3server.AccessKey+"\n"+s3server.SecretKey)
			})
			for name, operation := range operations(m) {
				err := operation(t.Context())
				require.ErrorContains(t, err, c.text, name)
				require.ErrorContains(t, err, "s3://bucket/p/")
				require.NotContains(t, err.Error(), "dummy")
				if c.kind != nil {
					require.ErrorIs(t, err, c.kind, name)
				}
			}
		})
	}
}

func TestAWebServerIsNotMistakenForAStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(w http.ResponseWriter, _ *http.Request, _ int) { w.Header().Del("ETag") })
		require.ErrorContains(t, operations(m)["Put"](t.Context()), "check that it is an S3 endpoint")
	})
}

func TestS3OperationsEndWhenTheStoreHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(_ http.ResponseWriter, r *http.Request, _ int) { <-r.Context().Done() })
		for name, operation := range operations(m) {
			require.ErrorIs(t, operation(t.Context()), objectstore.ErrUnreachable, name)
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			require.ErrorIs(t, operation(ctx), context.DeadlineExceeded, name)
			cancel()
			require.Equal(t, time.Second, time.Since(began), name)
		}
	})
}

func TestDownloadFailsIfItStallsOrIsCutButNotIfItsReaderIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, _ int) {
			w.Header().Set("Content-Length", "3")
			fmt.Fprint(w, "ab")
			w.(http.Flusher).Flush()
			if strings.HasSuffix(r.URL.Path, "stalled") {
				<-r.Context().Done()
			}
		})
		for _, name := range []string{"stalled", "cut"} {
			r, err := m.Get(t.Context(), name)
			require.NoError(t, err)
			for range 2 {
				time.Sleep(time.Hour)
				_, err = r.Read(make([]byte, 1))
				require.NoError(t, err, name)
			}
			_, err = io.ReadAll(r)
			require.ErrorIs(t, err, objectstore.ErrUnreachable, name)
			require.NoError(t, r.Close())
		}
	})
}

// listPages serves a listing of the keys p/0000 to p/1009, in pages of at most 600.
func listPages(w http.ResponseWriter, r *http.Request, _ int) {
	first, query := 0, r.URL.Query()
	if after := max(query.Get("start-after"), query.Get("continuation-token")); after != "" {
		first, _ = strconv.Atoi(strings.TrimPrefix(after, "p/"))
		first++
	}
	end := min(first+600, 1010)
	fmt.Fprintf(w, "<ListBucketResult><IsTruncated>%t</IsTruncated>", end < 1010)
	for i := first; i < end; i++ {
		fmt.Fprintf(w, "<Contents><Key>p/%04d</Key></Contents>", i)
	}
	fmt.Fprintf(w, "<NextContinuationToken>p/%04d</NextContinuationToken></ListBucketResult>", end-1)
}

func TestListingAndDeletingSpanSeveralRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := list(t, newMock(t, listPages), "", "")
		require.Len(t, names, 1010)
		require.IsIncreasing(t, names)

		var batches []int
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			content, _ := io.ReadAll(r.Body)
			batches = append(batches, strings.Count(string(content), "<Key>"))
			code := []string{"NoSuchKey", "AccessDenied"}[n-1]
			fmt.Fprintf(w, "<DeleteResult><Error><Key>k</Key><Code>%s</Code></Error></DeleteResult>", code)
		})
		require.ErrorIs(t, m.Delete(t.Context(), names...), objectstore.ErrDenied)
		require.Equal(t, []int{1000, 10}, batches)
	})
}

func TestCancelledListingDoesNotLookComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var last error
		for _, last = range newMock(t, listPages).List(ctx, "", "") {
			cancel()
		}
		require.ErrorIs(t, last, context.Canceled)
	})
}

func TestMultipartUploadOutlastsAnOutageAndIsAbortedIfItFails(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			switch query := r.URL.Query(); {
			case n == 1:
				fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>")
			case query.Get("partNumber") == "2" && time.Since(began) < 20*time.Second:
				writeError(w, http.StatusServiceUnavailable, "SlowDown", "")
			case r.Method == http.MethodPost: // S3 can report a failed completion with status 200
				writeError(w, http.StatusOK, "InvalidPart", "")
			case r.Method == http.MethodDelete:
				w.WriteHeader(http.StatusNoContent)
			}
		})
		require.ErrorContains(t, m.Put(t.Context(), "base", bytes.NewBuffer(make([]byte, twoParts))), "InvalidPart")
		requests := m.received()
		require.Equal(t, http.MethodDelete, requests[len(requests)-1].Method)
	})
}

func TestAWSCABundleIsTrusted(t *testing.T) {
	slow.Test(t) // the library retries the rejected certificate
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("ETag", `"tag"`)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	bundle := filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	putWith := func(bundle string) error {
		s, err := objectstore.OpenWithEnv("s3://bucket", s3server.Getenv(append(s3server.Env(server.URL), "AWS_CA_BUNDLE="+bundle)))
		require.NoError(t, err)
		return s.Put(t.Context(), "a", bytes.NewReader(nil))
	}
	require.ErrorContains(t, putWith(""), "set AWS_CA_BUNDLE")
	require.ErrorContains(t, putWith(os.DevNull), "no PEM certificate")
	require.NoError(t, putWith(bundle))
}

func TestCheckNamesTheMissingPermission(t *testing.T) {
	for op, permission := range map[storetest.Op]string{
		storetest.Put: "s3:PutObject", storetest.List: "s3:ListBucket:", storetest.Get: "s3:GetObject",
		storetest.RemoveIncomplete: "s3:ListBucketMultipartUploads", storetest.Delete: "s3:DeleteObject",
	} {
		m := storetest.NewMemory()
		m.SetHook(func(_ context.Context, call storetest.Call) error {
			if call.Op == op {
				return objectstore.ErrDenied
			}
			return nil
		})
		require.ErrorContains(t, objectstore.Check(t.Context(), namedAsBucket{m}), "which needs "+permission)
		require.Equal(t, op == storetest.Delete, len(m.Objects()) > 0, "the test object must be removed")
	}
}

type namedAsBucket struct{ objectstore.Store }

func (namedAsBucket) String() string { return "s3://bucket" }
