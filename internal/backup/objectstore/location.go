package objectstore

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// The errors in this file do not repeat the location, because it may contain a secret by mistake.

const s3Syntax = "s3://BUCKET/PREFIX"

var (
	schemePattern = regexp.MustCompile(`^\s*(?i:[a-z][a-z0-9+.-]+:/|s3:|arn:)`)
	// remotePattern matches a mistyped remote location, which must not become a local directory.
	remotePattern = regexp.MustCompile(`^(?i:s3//|[^/\\]+\.amazonaws\.com(/|$)|[^/\\.][^/\\]+:(/|\d+/))`)
	secretPattern = regexp.MustCompile(`(?i)key|secret|token|password|credential|signature`)
	regionPattern = regexp.MustCompile(`^[\w-]*$`)

	errCredentials = errors.New("the location must not contain credentials; " +
		"set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead")
)

// IsURL reports whether location has a scheme, such as s3://, and so is not a plain path.
func IsURL(location string) bool { return schemePattern.MatchString(location) }

// Open returns the store at a directory path, a file:// URL or s3://BUCKET/PREFIX, which takes the
// parameters endpoint and region. It only parses and validates, and does no I/O.
func Open(location string) (Store, error) { return OpenWithEnv(location, os.Getenv) }

// OpenWithEnv is like Open, but reads the endpoint, region, CA bundle and access key through
// getenv. The AWS SDK reads the variables of profiles and roles from the process.
func OpenWithEnv(location string, getenv func(string) string) (Store, error) {
	if !IsURL(location) {
		return openDirectory(location)
	}
	location = strings.TrimSpace(location)
	scheme, rest, _ := strings.Cut(location, ":")
	scheme = strings.ToLower(scheme)
	// A secret can contain slashes, so the URL parser might take it for a port and a path.
	if scheme != "file" && strings.Contains(rest, "@") {
		return nil, errCredentials
	}
	u, err := url.Parse(location)
	switch {
	case scheme == "http" || scheme == "https":
		return nil, fmt.Errorf("a web address is not a location; write %s, and add ?endpoint=%s://HOST "+
			"for a store other than AWS", s3Syntax, scheme)
	case scheme != "s3" && scheme != "file":
		return nil, fmt.Errorf("unknown scheme %q; write %s or the path of a directory", scheme, s3Syntax)
	case err != nil || strings.Contains(rest, "#"):
		return nil, fmt.Errorf("the location is not a valid URL; write %s or file:///PATH, "+
			"with %%25 for a percent sign and %%23 for #", s3Syntax)
	case scheme == "file":
		return openFileURL(u)
	}
	return openBucket(u, func(name string) string { return strings.TrimSpace(getenv(name)) })
}

func openFileURL(u *url.URL) (Store, error) {
	if (u.Host != "" && u.Host != "localhost") || u.User != nil || u.RawQuery != "" || u.Path == "" {
		return nil, errors.New("a file URL takes only an absolute path, after three slashes: file:///PATH")
	}
	if filepath.VolumeName(u.Path[1:]) != "" { // file:///C:/backup on Windows
		return openDirectory(u.Path[1:])
	}
	return openDirectory(u.Path)
}

func openDirectory(path string) (Store, error) {
	switch {
	case strings.TrimSpace(path) == "":
		return nil, fmt.Errorf("the location is empty; write %s or the path of a directory", s3Syntax)
	case path[0] == '~' || path[0] == '$':
		return nil, fmt.Errorf("the %c in the location was not expanded by a shell; write the full path", path[0])
	case path != strings.TrimSpace(path) || path[0] == '"' || path[0] == '\'':
		return nil, errors.New("the location is enclosed in spaces or quotes; remove them")
	case remotePattern.MatchString(path):
		return nil, fmt.Errorf("the location looks like a remote address; write %s, or ./PATH for a directory", s3Syntax)
	}
	root, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	return &directory{root: root}, nil
}

func openBucket(u *url.URL, getenv func(string) string) (Store, error) {
	prefix := strings.Trim(u.Path, "/")
	switch {
	case u.Host == "":
		return nil, fmt.Errorf("the location has no bucket; write %s", s3Syntax)
	case strings.Contains(u.Host, ":") || strings.HasSuffix(u.Host, ".amazonaws.com"):
		return nil, fmt.Errorf("the location has a host instead of a bucket; write %s?endpoint=https://HOST", s3Syntax)
	case strings.HasSuffix(u.Host, "--x-s3"):
		return nil, errors.New("S3 directory buckets do not list objects in order; use a general purpose bucket")
	case strings.Contains(prefix, "&endpoint=") || strings.Contains(prefix, "&region="):
		return nil, errors.New("the first parameter of the location must follow a ?, not an &")
	case prefix != "" && !fs.ValidPath(prefix), prefix == ".":
		return nil, errors.New(`the prefix must not contain two slashes in a row, or a "." or ".." element`)
	}
	if err := s3utils.CheckValidBucketName(u.Host); err != nil {
		return nil, fmt.Errorf("invalid bucket: %w", err)
	}
	params, err := parseParameters(u.RawQuery)
	if err != nil {
		return nil, err
	}
	endpoint, err := chooseEndpoint(params.Get("endpoint"), getenv)
	if err != nil {
		return nil, err
	}
	region := cmp.Or(params.Get("region"), s3utils.GetRegionFromURL(*endpoint), getenv("AWS_REGION"),
		getenv("AWS_DEFAULT_REGION"))
	if !regionPattern.MatchString(region) {
		return nil, errors.New("the region must be a name such as eu-west-1; separate parameters with &")
	}
	c, err := newConnector(endpoint, region, getenv)
	if err != nil {
		return nil, err
	}
	location := url.URL{Scheme: "s3", Host: u.Host, RawQuery: u.RawQuery}
	if prefix != "" {
		location.Path, prefix = "/"+prefix, prefix+"/"
	}
	return &bucket{location: location.String(), name: u.Host, prefix: prefix, connector: c}, nil
}

func parseParameters(query string) (url.Values, error) {
	params, err := url.ParseQuery(query)
	if err != nil {
		return nil, errors.New("the parameters of the location are malformed; write ?endpoint=URL&region=REGION")
	}
	for _, name := range slices.Sorted(maps.Keys(params)) {
		switch known := name == "endpoint" || name == "region"; {
		case secretPattern.MatchString(name):
			return nil, errCredentials
		case !known:
			return nil, fmt.Errorf("unknown parameter %.20q; the parameters are endpoint and region", name)
		case len(params[name]) > 1 || params.Get(name) == "":
			return nil, fmt.Errorf("the parameter %s needs exactly one value", name)
		}
	}
	return params, nil
}

func chooseEndpoint(parameter string, getenv func(string) string) (*url.URL, error) {
	source, value := "the endpoint", parameter
	for _, name := range []string{"AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"} {
		if value == "" {
			source, value = name, getenv(name)
		}
	}
	u, err := url.Parse(cmp.Or(value, "https://s3.amazonaws.com"))
	switch {
	case strings.Contains(value, "@"):
		return nil, fmt.Errorf("%s must not contain credentials", source)
	case err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "":
		return nil, fmt.Errorf("%s must be a URL that starts with https:// or http://", source)
	case u.RawQuery != "":
		return nil, fmt.Errorf("%s must not contain a ?; separate parameters with &", source)
	case strings.Trim(u.Path, "/") != "":
		return nil, fmt.Errorf("%s must not have a path; the bucket belongs in %s", source, s3Syntax)
	}
	return &url.URL{Scheme: u.Scheme, Host: u.Host}, nil
}
