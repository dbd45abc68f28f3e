// Package s3server runs an S3 server with one empty bucket on loopback for tests.
package s3server

import (
	"crypto/rand"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/testkit/brokerserver"
)

// Variable is the name of an environment variable. If it is set, the server is SeaweedFS instead of
// moto. It must then be installed as the conda prefix "seaweedfs", next to moto.
const Variable = "KVONCE_TEST_SEAWEEDFS"

// The bucket and the credentials of every server.
const (
	Bucket    = "kvonce"
	AccessKey = "dummy-access-key"
	SecretKey = "dummy-secret-key"
)

// Server is a running S3 server.
type Server struct {
	Addr     string // host and port
	Location string // an empty prefix of the bucket, including the endpoint
	// Env holds the credentials for a child process, and must follow os.Environ. It overrides the
	// settings that could lead to another host.
	Env []string
	// SeaweedFS reports that the server is not moto, and so rejects wrong credentials.
	SeaweedFS bool
}

// Start runs a server until the test ends. It skips the test unless slow tests are enabled and
// brokerserver.Variable is set.
func Start(t testing.TB) *Server {
	t.Helper()
	s := &Server{SeaweedFS: os.Getenv(Variable) != ""}
	if s.SeaweedFS {
		s.Addr = brokerserver.StartSeaweedFS(t, AccessKey, SecretKey)
	} else {
		s.Addr = brokerserver.StartMotoS3(t)
	}
	s.Location, s.Env = s.NewLocation(), Env("http://"+s.Addr)
	client, store := s.Client(t), s.Open(t, s.NewLocation())
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		if exists, _ := client.BucketExists(t.Context(), Bucket); !exists {
			assert.NoError(c, client.MakeBucket(t.Context(), Bucket, minio.MakeBucketOptions{}))
		}
		assert.NoError(c, objectstore.Check(t.Context(), store)) // SeaweedFS listens before it can store
	}, 2*time.Minute, 100*time.Millisecond)
	return s
}

// Env returns environment variables with dummy credentials that send every request to endpoint.
func Env(endpoint string) []string {
	return []string{
		"AWS_EC2_METADATA_DISABLED=true", "AWS_ACCESS_KEY_ID=" + AccessKey, "AWS_SECRET_ACCESS_KEY=" + SecretKey,
		"AWS_ENDPOINT_URL=" + endpoint, "AWS_REGION=us-east-1",
		"AWS_CONFIG_FILE=" + os.DevNull, "AWS_SHARED_CREDENTIALS_FILE=" + os.DevNull,
		"AWS_ENDPOINT_URL_S3=", "AWS_ENDPOINT_URL_STS=", "AWS_SESSION_TOKEN=", "AWS_PROFILE=", "AWS_CA_BUNDLE=",
		"AWS_WEB_IDENTITY_TOKEN_FILE=", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=", "AWS_CONTAINER_CREDENTIALS_FULL_URI=",
		"AWS_ROLE_ARN=", "AWS_DEFAULT_PROFILE=", "AWS_DEFAULT_REGION=", "AWS_SECRET_KEY=",
		"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=",
	}
}

// Getenv returns a function that looks variables up in env, where the last value wins.
func Getenv(env []string) func(string) string {
	return func(name string) string {
		for _, setting := range slices.Backward(env) {
			if value, ok := strings.CutPrefix(setting, name+"="); ok {
				return value
			}
		}
		return ""
	}
}

// NewLocation returns another empty prefix of the bucket.
func (s *Server) NewLocation() string {
	return "s3://" + Bucket + "/" + rand.Text() + "?endpoint=http://" + s.Addr
}

// Open opens a location with the server's credentials, without changing the process's environment.
func (s *Server) Open(t testing.TB, location string) objectstore.Store {
	t.Helper()
	store, err := objectstore.OpenWithEnv(location, Getenv(s.Env))
	require.NoError(t, err)
	return store
}

// Client returns a client for the requests that an objectstore.Store does not offer.
func (s *Server) Client(t testing.TB) *minio.Core {
	t.Helper()
	client, err := minio.NewCore(s.Addr, &minio.Options{
		Creds:  credentials.NewStaticV4(AccessKey, SecretKey, ""),
		Region: "us-east-1",
	})
	require.NoError(t, err)
	return client
}
