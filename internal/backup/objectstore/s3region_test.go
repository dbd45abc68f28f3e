package objectstore_test

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

const bucketRegion = "eu-west-1"

// serveBucketInRegion rejects every request that is signed for another region, as S3 does. It has no
// objects, and reports that with an error that no other step causes.
func serveBucketInRegion(status int, code string) func(http.ResponseWriter, *http.Request, int) {
	return func(w http.ResponseWriter, r *http.Request, _ int) {
		if _, region := signer(r); region == bucketRegion {
			writeError(w, http.StatusNotFound, "NoSuchBucket", "")
			return
		}
		w.Header().Set("X-Amz-Bucket-Region", bucketRegion)
		writeError(w, status, code, "")
	}
}

func TestEveryOperationAdoptsTheRegionThatTheStoreNames(t *testing.T) {
	statuses := map[string]int{
		"PermanentRedirect": 301, "AuthorizationHeaderMalformed": 400, "IllegalLocationConstraintException": 400,
	}
	for code, status := range statuses {
		for name := range operations(nil) {
			t.Run(code+", "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					m := newMock(t, serveBucketInRegion(status, code), "AWS_REGION=")
					require.ErrorContains(t, operations(m)[name](t.Context()), "create it first")
				})
			})
		}
	}
}

func TestAdoptedRegionOutlastsTheCredentials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		misdirected := 0
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			if r.Method != http.MethodPut {
				serveRoles(w, r, n)
			} else if _, region := signer(r); region != bucketRegion {
				misdirected++
				serveBucketInRegion(301, "PermanentRedirect")(w, r, n)
			}
		}, withContainer...)
		for i := range 3 {
			put(t, m, fmt.Sprint("object", i))
			time.Sleep(2 * time.Hour)
		}
		require.Equal(t, 1, misdirected)
	})
}
