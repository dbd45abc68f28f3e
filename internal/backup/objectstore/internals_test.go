package objectstore

import (
	"net/http"
	"net/url"
	"os"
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

// Without a region, the library would need s3:GetBucketLocation.
func TestRequestsToAWSStartWithTheProfilesRegion(t *testing.T) {
	c := connector{endpoint: &url.URL{Scheme: "https", Host: "s3.amazonaws.com"}}
	require.Equal(t, "us-east-1", c.bucketRegion(""))
	require.Equal(t, "eu-west-3", c.bucketRegion("eu-west-3"))
}

func TestMetadataClientHasTheSDKsSettingsButIsBriefAndBypassesAProxy(t *testing.T) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true") // The client then fails before it sends anything.
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6")
	finder := credentialFinder{getenv: os.Getenv}
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment}
	loaded, err := finder.loadConfig(t.Context(), transport)
	require.NoError(t, err)

	var options imds.Options
	metadata := finder.newMetadataClient(loaded, transport)
	_, err = metadata.GetMetadata(t.Context(), nil, func(o *imds.Options) { options = *o })
	require.ErrorContains(t, err, "access disabled")
	require.Equal(t, imds.EndpointModeStateIPv6, options.EndpointMode)
	require.Equal(t, imds.ClientDisabled, options.ClientEnableState)
	client := options.HTTPClient.(*http.Client)
	require.Equal(t, time.Second, client.Timeout)
	require.Nil(t, client.Transport.(*http.Transport).Proxy)
}
