package kvsmq

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/md5"
	"crypto/sha1"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

const (
	apiVersion     = "2015-06-06"
	requestTimeout = 30 * time.Second
	// maxResponseBytes fits 16 of the largest messages, even if every character is escaped.
	maxResponseBytes = 48 << 20
)

// http.DefaultClient keeps only two idle connections, so most renewals would need a new one.
var defaultHTTPClient = &http.Client{Transport: &http.Transport{
	Proxy: http.ProxyFromEnvironment, MaxIdleConnsPerHost: 64, IdleConnTimeout: 30 * time.Second,
	TLSHandshakeTimeout: 10 * time.Second,
}}

// Credentials sign requests. Only temporary credentials have a SecurityToken.
type Credentials struct {
	AccessKeyID, AccessKeySecret, SecurityToken string
}

// Client specifies how to reach an account's queues in one region.
type Client struct {
	// Endpoint is a URL such as https://ACCOUNT.mns.REGION.aliyuncs.com.
	Endpoint string
	// Credentials is called concurrently for each request, and once more if SMQ rejects its result.
	// It should cache temporary credentials, and renew them before they expire.
	Credentials func(context.Context) (Credentials, error)
	// HTTPClient is optional. Redirects are never followed.
	HTTPClient *http.Client
}

func (c Client) validate() error {
	u, err := url.Parse(strings.TrimSuffix(c.Endpoint, "/"))
	switch {
	case err != nil, u.Scheme != "https" && u.Scheme != "http", u.Host == "", u.String() != u.Scheme+"://"+u.Host:
		return errors.New("Client.Endpoint must have the form https://ACCOUNT.mns.REGION.aliyuncs.com")
	case c.Credentials == nil:
		return errors.New("Client.Credentials is required")
	}
	return nil
}

// call sends a request for a resource below /queues/. It returns the response whatever its status.
func (c Client) call(ctx context.Context, method, resource string, input any) (response, error) {
	if err := ctx.Err(); err != nil { // Otherwise a race would decide whether the request is sent.
		return response{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	credentials, err := c.credentials(ctx)
	if err != nil {
		return response{}, err
	}
	r, err := c.exchange(ctx, credentials, method, resource, input)
	if err != nil || r.status != http.StatusForbidden {
		return r, err
	}
	// The credentials may have been replaced while the request was in flight.
	fresh, err := c.credentials(ctx)
	if err != nil || fresh == credentials {
		return r, err
	}
	return c.exchange(ctx, fresh, method, resource, input)
}

// credentials returns when ctx is done, because Alibaba's credential providers take no context.
func (c Client) credentials(ctx context.Context) (Credentials, error) {
	var credentials Credentials
	finished := make(chan error, 1)
	go func() {
		var err error
		credentials, err = c.Credentials(ctx)
		finished <- err
	}()
	select {
	case err := <-finished:
		if err != nil {
			return Credentials{}, fmt.Errorf("get credentials: %w", err)
		}
		return credentials, nil
	case <-ctx.Done():
		return Credentials{}, fmt.Errorf("get credentials: %w", ctx.Err())
	}
}

func (c Client) exchange(ctx context.Context, credentials Credentials, method, resource string, input any) (response, error) {
	body, err := xml.Marshal(input)
	if err != nil {
		return response{}, err
	}
	if input != nil {
		body = append([]byte(xml.Header), body...)
	}
	target := strings.TrimSuffix(c.Endpoint, "/") + "/queues/" + resource
	request, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(body))
	if err != nil {
		return response{}, err
	}
	sign(request, body, credentials, time.Now())
	client := *cmp.Or(c.HTTPClient, defaultHTTPClient)
	// A redirect would pass the security token to another host.
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	reply, err := client.Do(request)
	if err != nil {
		return response{}, err
	}
	defer reply.Body.Close()
	r := response{status: reply.StatusCode, hadToken: credentials.SecurityToken != ""}
	if r.date, err = http.ParseTime(reply.Header.Get("Date")); err != nil {
		r.date = time.Now()
	}
	r.body, err = io.ReadAll(io.LimitReader(reply.Body, maxResponseBytes))
	return r, err
}

func sign(request *http.Request, body []byte, credentials Credentials, now time.Time) {
	h := request.Header
	h.Set("Date", now.UTC().Format(http.TimeFormat))
	h.Set("x-mns-version", apiVersion)
	if len(body) > 0 {
		// Unlike RFC 1864, SMQ's SDKs encode the hexadecimal form of the digest.
		h.Set("Content-MD5", base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "%x", md5.Sum(body))))
		h.Set("Content-Type", "text/xml;charset=UTF-8")
	}
	if credentials.SecurityToken != "" {
		h.Set("security-token", credentials.SecurityToken)
	}
	mac := hmac.New(sha1.New, []byte(credentials.AccessKeySecret))
	fmt.Fprintf(mac, "%s\n%s\n%s\n%s\nx-mns-version:%s\n%s",
		request.Method, h.Get("Content-MD5"), h.Get("Content-Type"), h.Get("Date"), apiVersion, request.URL.RequestURI())
	h.Set("Authorization", "MNS "+credentials.AccessKeyID+":"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
}
