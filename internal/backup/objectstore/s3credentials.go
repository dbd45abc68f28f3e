package objectstore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go/logging"

	"github.com/kvonce/kvonce/internal/sys/typed"
)

const (
	// metadataTimeout limits each request for an instance's role. It is short, because a host
	// outside a cloud may never get a response.
	metadataTimeout = time.Second
	// lookupTimeout limits each request to any other source of credentials.
	lookupTimeout = 15 * time.Second
	// globalRegion selects the global endpoint of STS, which issues a role's credentials.
	globalRegion = "aws-global"
)

// identity is the result of a lookup of credentials.
type identity struct {
	keys aws.Credentials
	// profileRegion is the region of the AWS profile. It is empty if the profile has none, or if a
	// region or an access key was set explicitly.
	profileRegion string
}

// credentialFinder finds credentials with the AWS SDK, which reads the process's environment.
type credentialFinder struct {
	region string // from the location or the environment; may be empty
	getenv func(string) string
	// onAWS reports that the store is Amazon S3.
	onAWS bool
}

// find returns the credentials of the first source that is configured. If that source fails, it
// tries no other. Every call reads the files again, so that an operator can replace them.
//
// The sources are an access key, a web identity, the AWS profile, and the container's or instance's
// role, in that order. A profile whose role has mfa_serial is not supported.
func (f credentialFinder) find(transport *http.Transport) (identity, error) {
	static := aws.Credentials{
		AccessKeyID:     f.getenv("AWS_ACCESS_KEY_ID"),
		SecretAccessKey: f.getenv("AWS_SECRET_ACCESS_KEY"),
		SessionToken:    f.getenv("AWS_SESSION_TOKEN"),
	}
	if static.HasKeys() { // An unrelated profile must not affect these keys.
		return identity{keys: static}, nil
	}
	if static.AccessKeyID != "" || static.SecretAccessKey != "" { // The SDK would use another identity.
		return identity{}, errors.New("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")
	}

	ctx := context.Background() // The SDK does not pass a deadline on, so each request has a timeout.
	if tokenFile := f.getenv("AWS_WEB_IDENTITY_TOKEN_FILE"); tokenFile != "" {
		keys, err := retrieve(ctx, f.webIdentity(tokenFile, transport))
		return identity{keys: keys}, err
	}
	loaded, err := f.loadConfig(ctx, transport)
	if err != nil {
		return identity{}, fmt.Errorf("invalid AWS configuration: %w", err)
	}
	keys, err := retrieve(ctx, loaded.Credentials)
	if err != nil {
		return identity{}, err
	}
	found := identity{keys: keys}
	if f.region == "" && loaded.Region != globalRegion {
		found.profileRegion = loaded.Region
	}
	return found, nil
}

func retrieve(ctx context.Context, provider aws.CredentialsProvider) (aws.Credentials, error) {
	keys, err := provider.Retrieve(ctx)
	if err != nil {
		return keys, explainLookup(provider, err)
	}
	if !keys.HasKeys() {
		return keys, fmt.Errorf("%s returned no access key", keys.Source)
	}
	return keys, nil
}

// webIdentity bypasses the SDK's search, which would fail on an unrelated profile. That search also
// requires a role, unlike some stores other than AWS.
func (f credentialFinder) webIdentity(tokenFile string, transport *http.Transport) aws.CredentialsProvider {
	options := sts.Options{
		Region:     cmp.Or(f.getenv("AWS_REGION"), f.region, globalRegion), // A host may reach only its own region.
		HTTPClient: &http.Client{Transport: transport, Timeout: lookupTimeout},
		Retryer:    aws.NopRetryer{},
	}
	if endpoint := f.roleEndpoint(); endpoint != "" {
		options.BaseEndpoint = &endpoint
	}
	setSession := func(o *stscreds.WebIdentityRoleOptions) { o.RoleSessionName = f.getenv("AWS_ROLE_SESSION_NAME") }
	token := stscreds.IdentityTokenFile(tokenFile)
	return stscreds.NewWebIdentityRoleProvider(sts.New(options), f.getenv("AWS_ROLE_ARN"), token, setSession)
}

func (f credentialFinder) loadConfig(ctx context.Context, transport *http.Transport) (aws.Config, error) {
	if err := checkProfileFiles(); err != nil {
		return aws.Config{}, err
	}
	options := append(f.networkOptions(transport), f.roleEndpointOptions()...)
	options = append(options, config.WithRegion(f.region), config.WithDefaultRegion(globalRegion))
	if name := f.getenv("AWS_CA_BUNDLE"); name != "" { // The SDK cannot read UTF-16.
		bundle, err := typed.ReadTextFile(name)
		if err != nil {
			return aws.Config{}, err
		}
		options = append(options, config.WithCustomCABundle(bytes.NewReader(bundle)))
	}
	metadata := new(metadataClient)
	useMetadata := func(o *ec2rolecreds.Options) { o.Client = metadata }
	loaded, err := config.LoadDefaultConfig(ctx, append(options, config.WithEC2RoleCredentialOptions(useMetadata))...)
	if err != nil {
		return aws.Config{}, err
	}
	metadata.Client = f.newMetadataClient(loaded, transport)
	return loaded, nil
}

// checkProfileFiles rejects a file that starts with a byte order mark. The SDK would skip its first
// profile, and use another identity.
func checkProfileFiles() error {
	for _, name := range []string{
		cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), config.DefaultSharedCredentialsFilename()),
		cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()),
	} {
		text, _ := os.ReadFile(name) // Like the SDK, treat an unreadable file as absent.
		if bytes.HasPrefix(text, []byte("\ufeff")) {
			return fmt.Errorf("save %s without a byte order mark", name)
		}
	}
	return nil
}

// networkOptions makes the SDK send each request once, because the connector repeats a lookup.
func (f credentialFinder) networkOptions(transport *http.Transport) []func(*config.LoadOptions) error {
	remote := awshttp.NewBuildableClient().WithTimeout(lookupTimeout).WithTransportOptions(func(t *http.Transport) {
		t.DialContext = transport.DialContext
		t.DisableKeepAlives = true
	})
	return []func(*config.LoadOptions) error{
		config.WithHTTPClient(remote),
		config.WithRetryer(func() aws.Retryer { return aws.NopRetryer{} }),
		config.WithDefaultsMode(aws.DefaultsModeLegacy), // The other modes replace the dialer.
		config.WithLogger(logging.Nop{}),
		config.WithEndpointCredentialOptions(func(o *endpointcreds.Options) {
			o.HTTPClient = localClient(transport, lookupTimeout)
		}),
	}
}

// roleEndpoint returns the endpoint for requests for a role, or "" if the environment has none.
func (f credentialFinder) roleEndpoint() string {
	return cmp.Or(f.getenv("AWS_ENDPOINT_URL_STS"), f.getenv("AWS_ENDPOINT_URL"))
}

// noRoleEndpoint is an HTTP client that sends nothing.
type noRoleEndpoint struct{}

// Do implements sts.HTTPClient.
func (noRoleEndpoint) Do(*http.Request) (*http.Response, error) {
	return nil, errors.New("the store is not on AWS, so set AWS_ENDPOINT_URL_STS to the service that issues the profile's role")
}

// roleEndpointOptions directs requests for a profile's role to the endpoint in the environment.
// The SDK creates its client for them before it reads AWS_ENDPOINT_URL, and would send another
// store's token to AWS.
func (f credentialFinder) roleEndpointOptions() []func(*config.LoadOptions) error {
	endpoint := f.roleEndpoint()
	setEndpoint := func(o *sts.Options) {
		switch {
		case endpoint != "":
			o.BaseEndpoint = &endpoint
		case !f.onAWS:
			o.HTTPClient = noRoleEndpoint{}
		}
	}
	return []func(*config.LoadOptions) error{
		config.WithAssumeRoleCredentialOptions(func(o *stscreds.AssumeRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), setEndpoint)
			}
		}),
		config.WithWebIdentityRoleCredentialOptions(func(o *stscreds.WebIdentityRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), setEndpoint)
			}
		}),
	}
}

// metadataClient requests an instance's role. The configuration needs one while it loads, although
// the client can be built only from the loaded configuration.
type metadataClient struct{ *imds.Client }

// newMetadataClient returns the SDK's own client, except that it is brief and bypasses any proxy.
func (f credentialFinder) newMetadataClient(loaded aws.Config, transport *http.Transport) *imds.Client {
	return imds.NewFromConfig(loaded, func(o *imds.Options) {
		o.HTTPClient = localClient(transport, metadataTimeout)
		if strings.EqualFold(f.getenv("AWS_EC2_METADATA_DISABLED"), "true") { // The SDK does not see getenv.
			o.ClientEnableState = imds.ClientDisabled
		}
	})
}

// localClient returns a client for a service of this host, which a proxy cannot reach.
func localClient(transport *http.Transport, timeout time.Duration) *http.Client {
	direct := transport.Clone()
	direct.Proxy = nil
	direct.DisableKeepAlives = true
	return &http.Client{Transport: direct, Timeout: timeout}
}

// explainLookup returns the error to report for a provider that has failed.
func explainLookup(provider aws.CredentialsProvider, err error) error {
	_, fromProcess := errors.AsType[*processcreds.ProviderError](err)
	_, processFailed := errors.AsType[*exec.ExitError](err)
	if fromProcess && !processFailed { // The SDK quotes malformed output, which may hold the secret.
		return errors.New("the profile's credential_process returned no valid credentials; check its output")
	}
	nothingConfigured := aws.IsCredentialsProvider(provider, (*ec2rolecreds.Provider)(nil))
	if nothingConfigured {
		return fmt.Errorf("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use a profile or a role (%w)", err)
	}
	return err
}
