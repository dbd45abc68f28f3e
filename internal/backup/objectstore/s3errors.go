package objectstore

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
)

var errNoUpload = errors.New("the multipart upload no longer exists")

// explain gives an error from the library its kind, and adds what to do where that is known.
func (c *client) explain(err error) error {
	if response, ok := errors.AsType[minio.ErrorResponse](err); ok {
		return c.explainResponse(response)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("%w: %s has a certificate from an unknown CA; set AWS_CA_BUNDLE to that CA's certificate",
			ErrUnreachable, c.EndpointURL())
	}
	if request, ok := errors.AsType[*url.Error](err); ok {
		return fmt.Errorf("%w at %s: %v", ErrUnreachable, c.EndpointURL(), request.Err)
	}
	if _, ok := errors.AsType[net.Error](err); ok || errors.Is(err, io.ErrUnexpectedEOF) {
		// Not wrapping the error keeps a lost connection from looking like a truncated object.
		return fmt.Errorf("%w at %s: %v", ErrUnreachable, c.EndpointURL(), err)
	}
	if err != nil {
		return fmt.Errorf("unexpected response from %s; check that it is an S3 endpoint: %v", c.EndpointURL(), err)
	}
	return nil
}

func (c *client) explainResponse(r minio.ErrorResponse) error {
	// Some servers repeat the request's credentials.
	message := r.Error()
	for _, secret := range []string{c.keys.SessionToken, c.keys.SecretAccessKey, c.keys.AccessKeyID} {
		if len(secret) >= 8 {
			message = strings.ReplaceAll(message, secret, "[redacted]")
		}
	}
	message = strings.Join(strings.Fields(message), " ")
	detail := fmt.Sprintf("%s: %.400s", cmp.Or(r.Code, http.StatusText(r.StatusCode)), message)
	switch r.Code {
	case minio.NoSuchKey:
		return ErrNotFound
	case minio.NoSuchBucket:
		return fmt.Errorf("%w at %s; create it first", ErrNoBucket, c.EndpointURL())
	case minio.NoSuchUpload:
		return errNoUpload
	case minio.InvalidAccessKeyID, minio.SignatureDoesNotMatch, "InvalidToken", "ExpiredToken":
		return fmt.Errorf("%w: the credentials are wrong or expired (%s)", ErrDenied, r.Code)
	case "RequestTimeTooSkewed":
		return fmt.Errorf("%w: this host's clock differs too much from the store's (%s)", ErrDenied, r.Code)
	}
	switch {
	case r.Code == minio.AccessDenied || r.StatusCode == http.StatusForbidden || r.StatusCode == http.StatusUnauthorized:
		return fmt.Errorf("%w (%s)", ErrDenied, detail)
	case isTransient(r):
		return fmt.Errorf("%w at %s (%s)", ErrUnreachable, c.EndpointURL(), detail)
	case namedRegion(r) != "":
		return fmt.Errorf("the bucket is in the region %s, which %s does not serve", r.Region, c.EndpointURL())
	}
	return errors.New(detail)
}

func isTransient(r minio.ErrorResponse) bool {
	return slices.Contains([]int{429, 500, 502, 503, 504}, r.StatusCode) ||
		slices.Contains([]string{"RequestTimeout", "SlowDown", "InternalError"}, r.Code)
}
