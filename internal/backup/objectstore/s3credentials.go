package objectstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// metadataTimeout is short, because a host outside a cloud may never get a response.
	metadataTimeout = 2 * time.Second
	lookupTimeout   = 15 * time.Second
)

// credentialSources holds the settings that select a source of credentials. The library's own chain
// hides errors, falls back to anonymous access and ignores AWS_EC2_METADATA_DISABLED.
type credentialSources struct {
	static           credentials.Value
	profile          string
	webIdentity      credentials.IAM
	container        credentials.IAM
	instance         credentials.IAM
	metadataDisabled bool
}

func newCredentialSources(region string, getenv func(string) string) credentialSources {
	s := credentialSources{
		static: credentials.Value{
			AccessKeyID:     getenv("AWS_ACCESS_KEY_ID"),
			SecretAccessKey: getenv("AWS_SECRET_ACCESS_KEY"),
			SessionToken:    getenv("AWS_SESSION_TOKEN"),
		},
		profile:          getenv("AWS_PROFILE"),
		metadataDisabled: strings.EqualFold(getenv("AWS_EC2_METADATA_DISABLED"), "true"),
	}
	s.webIdentity.Region = region
	s.webIdentity.Endpoint = cmp.Or(getenv("AWS_ENDPOINT_URL_STS"), getenv("AWS_ENDPOINT_URL"))
	s.webIdentity.EKSIdentity.TokenFile = getenv("AWS_WEB_IDENTITY_TOKEN_FILE")
	s.webIdentity.EKSIdentity.RoleARN = getenv("AWS_ROLE_ARN")
	s.container.Container.CredentialsRelativeURI = getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
	s.container.Container.CredentialsFullURI = getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI")
	s.instance.Endpoint = strings.TrimSuffix(getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
	return s
}

// find returns the credentials of the first source that is configured, in the order of the AWS
// SDKs. If that source fails, it tries no other.
func (s credentialSources) find(transport *http.Transport) (credentials.Value, error) {
	switch id, secret := s.static.AccessKeyID, s.static.SecretAccessKey; {
	case id != "" && secret != "":
		return s.static, nil
	case id != "" || secret != "":
		return credentials.Value{}, errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")
	case s.webIdentity.EKSIdentity.TokenFile != "":
		return retrieve("AWS_WEB_IDENTITY_TOKEN_FILE", &s.webIdentity, transport, lookupTimeout)
	}
	value, err := retrieve("the shared AWS files", &sharedFiles{}, transport, lookupTimeout)
	if err == nil || s.profile != "" || !errors.Is(err, errNoKeys) {
		return value, err
	}
	direct := transport.Clone()
	direct.Proxy, direct.DisableKeepAlives = nil, true // these services are local to the host
	if c := s.container.Container; c.CredentialsRelativeURI != "" || c.CredentialsFullURI != "" {
		return retrieve("the container's role", &s.container, direct, lookupTimeout)
	}
	err = errors.New("AWS_EC2_METADATA_DISABLED rules out an instance role")
	if !s.metadataDisabled {
		if value, err = retrieve("the instance's role", &s.instance, direct, metadataTimeout); err == nil {
			return value, nil
		}
	}
	return value, fmt.Errorf("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use a profile or a role (%v)", err)
}

var errNoKeys = errors.New("no access key was found")

func retrieve(source string, p credentials.Provider, transport http.RoundTripper, limit time.Duration) (credentials.Value, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	client := &http.Client{Transport: transport}
	value, err := p.RetrieveWithCredContext(&credentials.CredContext{Client: client, Context: ctx})
	if err == nil && (value.AccessKeyID == "" || value.SecretAccessKey == "") {
		err = errNoKeys
	}
	return value, failure("from", source, err)
}

// sharedFiles reads ~/.aws/credentials and ~/.aws/config, and tells absent files from broken ones.
type sharedFiles struct{ credentials.FileAWSCredentials }

func (f *sharedFiles) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := f.FileAWSCredentials.RetrieveWithCredContext(cc)
	if err == nil {
		return value, nil
	}
	// A service often has no home directory, or may not enter it.
	text := err.Error()
	file, ok := err.(*fs.PathError) // a wrapped one is about another file, such as an SSO token
	if (ok && file.Op == "open") || strings.HasPrefix(text, "section ") || strings.HasSuffix(text, " is not defined") {
		return value, fmt.Errorf("%w: %s", errNoKeys, text)
	}
	// The parser quotes a malformed line, which may hold the secret.
	if i := strings.IndexAny(text, `:"'`); i >= 0 {
		text = text[:i]
	}
	return value, errors.New(text)
}
