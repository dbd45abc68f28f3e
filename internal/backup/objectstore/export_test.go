package objectstore

import "net/http"

// SetTransport replaces the network of an S3 store that has not been used yet.
func SetTransport(s Store, transport *http.Transport) { s.(*bucket).connector.transport = transport }

// Resolved returns the endpoint and region that an S3 store has chosen.
func Resolved(s Store) (endpoint, region string) {
	c := s.(*bucket).connector
	return c.endpoint.String(), c.bucketRegion("")
}
