package objectstore

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/kvonce/kvonce/internal/sys/typed"
)

const (
	// attempts is how often the library sends a request after network errors or responses such as
	// 503 Slow Down. Its pauses add up to 2.4 s at most, so the caller soon learns the cause.
	attempts = 4
	// rereadInterval is how long credentials without an expiry are used before they are read again.
	rereadInterval = time.Minute
	// roleInterval is the same for those that expire, because an operator may have replaced the
	// role.
	roleInterval = 5 * time.Minute
	// renewalPause is the time between attempts to renew credentials that are still valid.
	renewalPause = 5 * time.Second
)

// client is an S3 client with fixed credentials, which signs its requests for a fixed region.
type client struct {
	*minio.Core
	identity
	region string
}

// connector provides a client with current credentials. It looks them up in one background
// goroutine, because the library would hold a lock during a lookup and ignore the callers'
// contexts.
type connector struct {
	endpoint  *url.URL
	region    string // from the location or the environment; may be empty
	caBundle  string
	finder    credentialFinder
	transport *http.Transport // created by the first lookup

	mu      sync.Mutex
	current *client
	renewAt time.Time
	lookup  *lookup // nil unless one is running
}

type lookup struct {
	done   chan struct{}
	client *client
	err    error
}

func newConnector(endpoint *url.URL, region string, getenv func(string) string) (*connector, error) {
	options := &minio.Options{Secure: endpoint.Scheme == "https", Transport: &http.Transport{}}
	if _, err := minio.New(endpoint.String(), options); err != nil { // this only validates
		return nil, fmt.Errorf("invalid endpoint: %w", err)
	}
	finder := credentialFinder{region: region, getenv: getenv, onAWS: s3utils.IsAmazonEndpoint(*endpoint)}
	return &connector{endpoint: endpoint, region: region, caBundle: getenv("AWS_CA_BUNDLE"), finder: finder}, nil
}

// connect waits for a lookup only if there are no valid credentials.
func (c *connector) connect(ctx context.Context) (*client, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	c.mu.Lock()
	current, now := c.current, time.Now()
	valid := current != nil && (!current.keys.CanExpire || now.Before(current.keys.Expires))
	if c.lookup == nil && (!valid || !now.Before(c.renewAt)) {
		c.lookup = &lookup{done: make(chan struct{})}
		go c.renew(c.lookup, current)
	}
	l := c.lookup
	c.mu.Unlock()
	if valid {
		return current, nil
	}
	select {
	case <-l.done:
		return l.client, l.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (c *connector) renew(l *lookup, previous *client) {
	defer close(l.done)
	l.client, l.err = c.findClient(previous)
	c.mu.Lock()
	defer c.mu.Unlock()
	pause := renewalPause
	if l.err == nil {
		c.current, pause = l.client, rereadInterval
		if keys := l.client.keys; keys.CanExpire {
			pause = min(max(time.Until(keys.Expires)/2, renewalPause), roleInterval)
		}
	}
	c.lookup, c.renewAt = nil, time.Now().Add(pause)
}

// findClient returns a client with the current credentials.
func (c *connector) findClient(previous *client) (_ *client, err error) {
	if c.transport == nil {
		if c.transport, err = newTransport(c.caBundle); err != nil {
			return nil, err
		}
	}
	found, err := c.finder.find(c.transport)
	if err != nil {
		return nil, fmt.Errorf("%w: no credentials: %v", ErrDenied, err)
	}
	if previous != nil && previous.profileRegion == found.profileRegion {
		return c.newClient(found, previous.region) // The store may have named that region.
	}
	return c.newClient(found, c.bucketRegion(found.profileRegion))
}

func (c *connector) newClient(found identity, region string) (*client, error) {
	keys := found.keys
	core, err := minio.NewCore(c.endpoint.String(), &minio.Options{
		Creds:      credentials.NewStaticV4(keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken),
		Secure:     c.endpoint.Scheme == "https",
		Transport:  checkedTransport{proxyNamingTransport{c.transport}},
		Region:     region,
		MaxRetries: attempts,
	})
	if err != nil {
		return nil, err
	}
	core.SetS3EnableDualstack(false) // as in the AWS SDKs, whose host names firewalls expect
	return &client{core, found, region}, nil
}

// newTransport uses HTTP/1.1, where cancelling a stalled request also discards its connection.
func newTransport(caBundle string) (*http.Transport, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if caBundle != "" {
		pem, err := typed.ReadTextFile(caBundle)
		if err != nil {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %s contains no PEM certificate", caBundle)
		}
	}
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
		TLSClientConfig:     config,
		TLSHandshakeTimeout: 10 * time.Second,
		MaxIdleConnsPerHost: 32, // a restore fetches ahead
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}, nil
}
