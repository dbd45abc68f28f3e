package objectstore

import (
	"cmp"
	"errors"
	"slices"

	"github.com/minio/minio-go/v7"
)

// optInRegionCode replaces the redirect if the bucket is in a region that accounts must enable.
const optInRegionCode = "IllegalLocationConstraintException"

var wrongRegionCodes = []string{minio.AuthorizationHeaderMalformed, minio.InvalidRegion, optInRegionCode}

// bucketRegion returns the region for which the first request is signed. It is never empty, because
// the library would then look the region up. That needs s3:GetBucketLocation, which only the bucket's
// owner can use.
func (c *connector) bucketRegion(profileRegion string) string {
	return cmp.Or(c.region, profileRegion, "us-east-1")
}

// inBucketRegion calls send with a client. If the store responds that the bucket is in another
// region, it adopts that region, and calls send again. It returns the last client, with the
// library's error.
func (c *connector) inBucketRegion(first *client, send func(*client) error) (*client, error) {
	err := send(first)
	region := namedRegion(err)
	if region == "" || region == first.region {
		return first, err
	}
	moved, err := c.newClient(first.identity, region)
	if err != nil {
		return first, err
	}
	c.replace(first, moved)
	return moved, send(moved)
}

// replace changes the current client, unless its credentials have been renewed.
func (c *connector) replace(old, replacement *client) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current == old {
		c.current = replacement
	}
}

// namedRegion returns the region to which an error directs the request, or "".
func namedRegion(err error) string {
	response, _ := errors.AsType[minio.ErrorResponse](err)
	misdirected := response.StatusCode/100 == 3 || slices.Contains(wrongRegionCodes, response.Code)
	if !misdirected || !regionPattern.MatchString(response.Region) {
		return ""
	}
	return response.Region
}
