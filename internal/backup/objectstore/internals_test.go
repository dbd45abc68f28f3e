package objectstore

import (
	"net/http"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"
	"github.com/stretchr/testify/require"
)

func TestCallsToAHungMountFailAndDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m mount
		var started atomic.Int32
		repaired := make(chan struct{})
		call := func() error { started.Add(1); <-repaired; return nil }
		for range 100 {
			require.ErrorIs(t, m.run(t.Context(), call), ErrUnreachable)
			synctest.Wait()
		}
		require.EqualValues(t, maxAbandoned, started.Load())

		waiting := make(chan error)
		go func() { waiting <- m.run(t.Context(), call) }()
		synctest.Wait()
		close(repaired)
		require.NoError(t, <-waiting)
	})
}

func TestA100GBObjectFitsIntoEqualPartsOfModestSize(t *testing.T) {
	parts := 0
	for total := int64(0); total < 100<<30; total += int64(partSize(parts)) {
		parts++
		require.Equal(t, 16<<20, partSize(parts))
	}
	require.Less(t, parts, maxParts)
}

func TestAWSLooksUpABucketOutsideTheProfilesRegion(t *testing.T) {
	c := connector{endpoint: &url.URL{Scheme: "https", Host: "s3.amazonaws.com"}}
	require.Empty(t, c.bucketRegion("eu-west-3"))
	require.Equal(t, "cn-north-1", c.bucketRegion("cn-north-1"))
	require.Equal(t, "us-gov-west-1", c.bucketRegion("us-gov-west-1"))
}

func TestMetadataClientIsBriefAndBypassesAProxy(t *testing.T) {
	env := map[string]string{"AWS_EC2_METADATA_DISABLED": "TRUE"}
	finder := credentialFinder{getenv: func(name string) string { return env[name] }}
	options := finder.metadataOptions(&http.Transport{Proxy: http.ProxyFromEnvironment})
	require.Equal(t, imds.ClientDisabled, options.ClientEnableState)
	client := options.HTTPClient.(*http.Client)
	require.Equal(t, time.Second, client.Timeout)
	require.Nil(t, client.Transport.(*http.Transport).Proxy)
}
