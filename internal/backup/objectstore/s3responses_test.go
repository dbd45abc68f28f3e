package objectstore_test

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

const proxyPage = "<!DOCTYPE html>\n<html><body>Down for maintenance</body></html>"

// respondWith labels every body as HTML, as some S3 servers do too.
func respondWith(status int, body string) func(http.ResponseWriter, *http.Request, int) {
	return func(w http.ResponseWriter, _ *http.Request, _ int) {
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

func TestAProxysPageIsNeitherSuccessNorAbsence(t *testing.T) {
	for status, bodies := range map[int][]string{
		http.StatusOK:       {proxyPage, "<h1>Sign in</h1>", `<?xml version="1.0"?><html/>`},
		http.StatusNotFound: {proxyPage, "404 page not found", ""},
	} {
		for _, body := range bodies {
			synctest.Test(t, func(t *testing.T) {
				for name, operation := range operations(newMock(t, respondWith(status, body))) {
					assert.ErrorIs(t, operation(t.Context()), objectstore.ErrUnreachable, "%s: %d %q", name, status, body)
				}
			})
		}
	}
}

func TestOnlyACompleteListingCounts(t *testing.T) {
	for _, body := range []string{
		"", "OK", "{}", "<status>ok</status>", "<Error><Code>InternalError</Code></Error>", "<ListAllMyBucketsResult/>",
		"<ListBucketResult><Contents><Key>p/a</Key></Contents>",
		"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMock(t, respondWith(http.StatusOK, body))
			assert.Error(t, operations(m)["List"](t.Context()), body)
			assert.Error(t, operations(m)["Directories"](t.Context()), body)
		})
	}
}

func TestListingsOfCompatibleServersAreAccepted(t *testing.T) {
	for _, format := range []string{
		"<ListBucketResult>%s</ListBucketResult>",
		"<?xml version='1.0' encoding='UTF-8'?>\n" +
			"<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>%s</ListBucketResult>",
		"\ufeff <s3:ListBucketResult xmlns:s3='urn:s3'>%s</s3:ListBucketResult>",
		"<!-- a comment --><ListObjectResult>%s</ListObjectResult>",
		"<ListObjectsV2Output>%s</ListObjectsV2Output>",
	} {
		for count, contents := range []string{"", "<Contents><Key>p/a</Key></Contents>"} {
			synctest.Test(t, func(t *testing.T) {
				m := newMock(t, respondWith(http.StatusOK, fmt.Sprintf(format, contents)))
				require.Len(t, list(t, m, "", ""), count, format)
			})
		}
	}
}

func TestListingOutlastsOneProxyPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			if n == 2 {
				fmt.Fprint(w, proxyPage)
			} else {
				listPages(w, r, n)
			}
		})
		require.Equal(t, 1010, len(list(t, m, "", "")))
	})
}

func TestListingDecidesWhetherAProxys404IsTrue(t *testing.T) {
	for listed, want := range map[string]error{"p/a/b": objectstore.ErrUnreachable, "p/a/b2": objectstore.ErrNotFound} {
		synctest.Test(t, func(t *testing.T) {
			m := newMock(t, func(w http.ResponseWriter, r *http.Request, _ int) {
				if r.URL.Query().Has("list-type") {
					fmt.Fprintf(w, "<ListBucketResult><Contents><Key>%s</Key></Contents></ListBucketResult>", listed)
				} else {
					http.NotFound(w, r)
				}
			})
			require.ErrorIs(t, operations(m)["Get"](t.Context()), want)
		})
	}
}

func TestObjectWithTheWrongContentTypeIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		content := "kvonce log 1\n" + proxyPage + string(random(100_000))
		require.True(t, content == string(get(t, newMock(t, respondWith(http.StatusOK, content)), "a")))
	})
}
