package objectstore_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/testkit/s3server"
)

// These tests only parse locations, and send no request.

func TestLocationsAreNormalized(t *testing.T) {
	absolute := func(path string) string {
		path, err := filepath.Abs(path)
		require.NoError(t, err)
		return path
	}
	for location, want := range map[string]string{
		"backups/":                        absolute("backups"),
		"./a:b/c@d":                       absolute("a:b/c@d"),
		"2026-01-01T10:00":                absolute("2026-01-01T10:00"),
		"file:///mnt/my%20backups/":       absolute("/mnt/my backups"),
		"s3://bucket":                     "s3://bucket",
		"s3://bucket/":                    "s3://bucket",
		" S3://bucket//a/b//\n":           "s3://bucket/a/b",
		"s3://bucket/a/?region=eu-west-1": "s3://bucket/a?region=eu-west-1",
	} {
		s, err := objectstore.OpenWithEnv(location, s3server.Getenv(s3server.Env(mockEndpoint)))
		require.NoError(t, err, location)
		require.Equal(t, want, s.String())
	}
}

func TestParametersTakePrecedenceOverTheEnvironment(t *testing.T) {
	env := []string{"AWS_ENDPOINT_URL=http://127.0.0.1:1", "AWS_ENDPOINT_URL_S3=http://127.0.0.1:2/", "AWS_REGION=env"}
	for _, c := range []struct {
		parameters       string
		env              []string
		endpoint, region string
	}{
		{"", env[:1], "http://127.0.0.1:1", "us-east-1"},
		{"", env, "http://127.0.0.1:2", "env"},
		{"?endpoint=HTTPS://127.0.0.1:3/&region=url", env, "https://127.0.0.1:3", "url"},
	} {
		s, err := objectstore.OpenWithEnv("s3://bucket"+c.parameters, s3server.Getenv(c.env))
		require.NoError(t, err)
		endpoint, region := objectstore.Resolved(s)
		require.Equal(t, c.endpoint+" "+c.region, endpoint+" "+region)
	}
}

func TestInvalidLocationsAreExplainedWithoutRepeatingSecrets(t *testing.T) {
	for location, want := range map[string]string{
		"":                           "empty",
		"~/backups":                  "not expanded",
		"$HOME/backups":              "not expanded",
		`"s3://bucket"`:              "quotes",
		"s3://id:hunter2@bucket/a":   "must not contain credentials",
		"s3://id:hunter2/x@bucket":   "must not contain credentials",
		"s3://id:hunter2":            "not a valid URL",
		"s3://bucket?secret=hunter2": "must not contain credentials",
		"s3://bucket?endpoint=http://id:hunter2@127.0.0.1":    "must not contain credentials",
		"s3://bucket?endpoint=http://id:hunter2%40127.0.0.1":  "must not contain credentials",
		"https://bucket.s3.example/a?X-Amz-Signature=hunter2": "a web address",
		"gs://bucket":                                    `unknown scheme "gs"`,
		"arn:aws:s3:::bucket":                            `unknown scheme "arn"`,
		"s3:/bucket":                                     "no bucket",
		"s3:bucket":                                      "no bucket",
		"s3//bucket":                                     "remote address",
		"bucket.s3.amazonaws.com/a":                      "remote address",
		"localhost:9000/bucket":                          "remote address",
		"user@host:/backups":                             "remote address",
		"s3://localhost:9000/bucket":                     "a host instead of a bucket",
		"s3://b":                                         "invalid bucket",
		"s3://bucket--use1-az4--x-s3":                    "directory buckets",
		"s3://bucket/a//b":                               "two slashes",
		"s3://bucket/a#b":                                "%23",
		"s3://bucket/a&region=r":                         "must follow a ?",
		"s3://bucket?endpont=hunter2":                    `unknown parameter "endpont"`,
		"s3://bucket?region=":                            "exactly one value",
		"s3://bucket?region=r?endpoint=e":                "separate parameters with &",
		"s3://bucket?endpoint=127.0.0.1:9000":            "starts with https://",
		"s3://bucket?endpoint=localhost:9000":            "starts with https://",
		"s3://bucket?endpoint=http://127.0.0.1/bucket":   "must not have a path",
		"s3://bucket?endpoint=http://127.0.0.1?region=r": "separate parameters with &",
		"file://mnt/backups":                             "three slashes",
	} {
		_, err := objectstore.OpenWithEnv(location, s3server.Getenv(s3server.Env(mockEndpoint)))
		require.ErrorContains(t, err, want, location)
		require.NotContains(t, err.Error(), "hunter2")
	}
	_, err := objectstore.OpenWithEnv("s3://bucket", s3server.Getenv(s3server.Env("localhost:9000")))
	require.ErrorContains(t, err, "AWS_ENDPOINT_URL must be a URL")
}
