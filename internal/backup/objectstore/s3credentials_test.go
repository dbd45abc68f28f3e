package objectstore_test

import (
	"context"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/backup/objectstore"
)

// Settings that select a source of credentials. All of them point to the mock. So must a test that
// enables the lookup of instance metadata, or it could find the role of the machine that runs it.
var (
	noKeys        = []string{"AWS_ACCESS_KEY_ID=", "AWS_SECRET_ACCESS_KEY="}
	withContainer = append([]string{"AWS_CONTAINER_CREDENTIALS_FULL_URI=" + mockEndpoint + "/container"}, noKeys...)
)

const profileKeys = "aws_access_key_id = profile\naws_secret_access_key = s\n"

// serveRoles issues credentials for an hour, whose access key names their source.
func serveRoles(w http.ResponseWriter, r *http.Request, _ int) {
	expiry := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	switch path := r.URL.Path; path {
	case "/":
		fmt.Fprintf(w, `<%[1]sResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><%[1]sResult><Credentials>
			<AccessKeyId>%s</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
			<Expiration>%s</Expiration></Credentials></%[1]sResult></%[1]sResponse>`,
			r.FormValue("Action"), r.FormValue("WebIdentityToken")+r.FormValue("RoleArn"), expiry)
	case "/container", "/replaced":
		fmt.Fprintf(w, `{"AccessKeyId": %q, "SecretAccessKey": "s", "Expiration": %q}`, path[1:], expiry)
	}
}

// signer returns the access key and the region with which a request was signed.
func signer(r *http.Request) (key, region string) {
	_, credential, _ := strings.Cut(r.Header.Get("Authorization"), "Credential=")
	if scope := strings.Split(credential, "/"); len(scope) > 2 {
		return scope[0], scope[2]
	}
	return "", ""
}

// accessKeyUsed stores an object, and returns the access key that signed the request.
func accessKeyUsed(t *testing.T, m *mock) (key string) {
	put(t, m, "object")
	synctest.Wait()
	for _, r := range m.received() {
		require.Equal(t, mockEndpoint, "http://"+r.Host)
		if r.Method == http.MethodPut {
			key, _ = signer(r)
		}
	}
	return key
}

func writeFile(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func TestCredentialsComeFromTheEnvironmentOrARole(t *testing.T) {
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(t.TempDir(), "missing"))
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "missing"))
	webIdentity := append([]string{"AWS_WEB_IDENTITY_TOKEN_FILE=" + writeFile(t, "web")}, noKeys...)
	for want, env := range map[string][]string{
		"static":    {"AWS_ACCESS_KEY_ID=static\n", "AWS_PROFILE=missing"},
		"web-role":  append([]string{"AWS_ROLE_ARN=-role", "AWS_REGION="}, webIdentity...),
		"web":       webIdentity,
		"container": withContainer,
	} {
		synctest.Test(t, func(t *testing.T) { require.Equal(t, want, accessKeyUsed(t, newMock(t, serveRoles, env...))) })
	}
}

func TestWebIdentityIgnoresTheProfile(t *testing.T) {
	t.Setenv("AWS_CONFIG_FILE", writeFile(t, "[default]\nrole_arn = role\nsource_profile = missing\n"))
	webIdentity := append([]string{"AWS_WEB_IDENTITY_TOKEN_FILE=" + writeFile(t, "web"), "AWS_ROLE_ARN=-role"}, noKeys...)
	for _, profile := range []string{"AWS_PROFILE=", "AWS_PROFILE=missing"} {
		synctest.Test(t, func(t *testing.T) {
			require.Equal(t, "web-role", accessKeyUsed(t, newMock(t, serveRoles, append(webIdentity, profile)...)))
		})
	}
}

func TestProfileAssumesItsRoleInItsRegion(t *testing.T) {
	const profiles = "[profile backup]\nrole_arn = role\nsource_profile = base\nregion = eu-west-3\n[profile base]\n"
	t.Setenv("AWS_CONFIG_FILE", writeFile(t, profiles+profileKeys))
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, serveRoles, append([]string{"AWS_PROFILE=backup", "AWS_REGION="}, noKeys...)...)
		put(t, m, "object")
		var signers []string
		for _, r := range m.received() {
			key, region := signer(r)
			signers = append(signers, key+" "+region)
		}
		require.Equal(t, []string{"profile eu-west-3", "role eu-west-3"}, signers)
	})
}

func TestProfileDoesNotOverrideTheEnvironment(t *testing.T) {
	const profile = "[default]\nregion = eu-west-3\nendpoint_url = http://127.0.0.1:2\n"
	t.Setenv("AWS_CONFIG_FILE", writeFile(t, profile+profileKeys))
	for want, env := range map[string][]string{
		"profile eu-north-1": append([]string{"AWS_REGION=eu-north-1"}, noKeys...),
		"static us-east-1":   {"AWS_ACCESS_KEY_ID=static", "AWS_REGION="},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newMock(t, serveRoles, env...)
			put(t, m, "object")
			request := m.received()[0]
			key, region := signer(request)
			require.Equal(t, want, key+" "+region)
			require.Equal(t, mockEndpoint, "http://"+request.Host)
		})
	}
}

// The SDK would read the bundle itself, and reject UTF-16.
func TestRoleWorksWithACABundleFromWindows(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	server.Close()
	bundle := []byte("\xff\xfe")
	for _, b := range pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}) {
		bundle = append(bundle, b, 0)
	}
	env := append([]string{"AWS_CA_BUNDLE=" + writeFile(t, string(bundle))}, withContainer...)
	synctest.Test(t, func(t *testing.T) { require.Equal(t, "container", accessKeyUsed(t, newMock(t, serveRoles, env...))) })
}

func TestProfileIsReadAgainAfterRotation(t *testing.T) {
	const profile = "[backup]\naws_access_key_id = %s\naws_secret_access_key = s\n"
	path := writeFile(t, fmt.Sprintf(profile, "old"))
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", path)
	t.Setenv("AWS_PROFILE", "backup")
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, serveRoles, append([]string{"AWS_PROFILE=backup"}, noKeys...)...)
		require.Equal(t, "old", accessKeyUsed(t, m))
		require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, profile, "new"), 0o600))
		time.Sleep(time.Minute)
		accessKeyUsed(t, m) // starts the lookup
		require.Equal(t, "new", accessKeyUsed(t, m))
	})
}

func TestNoRequestIsSentWithoutCredentials(t *testing.T) {
	for _, c := range []struct {
		file, want string
		env        []string
	}{
		{"", "AWS_EC2_METADATA_DISABLED", noKeys},
		{"", "set both", []string{"AWS_SECRET_ACCESS_KEY="}},
		{"", "profile, missing", append([]string{"AWS_PROFILE=missing"}, withContainer...)},
		{"", "no-token", append([]string{"AWS_WEB_IDENTITY_TOKEN_FILE=no-token"}, withContainer...)},
		{"[default]\naws_secret_access_key = hunter2\n", "partial credentials", withContainer},
		{"[default]\nrole_arn = role\nsource_profile = missing\n", "assume role role", withContainer},
		{"\ufeff[default]\n" + profileKeys, "byte order mark", withContainer},
		{"[default]\nrole_arn = role\nsource_profile = base\n[base]\n" + profileKeys, "AWS_ENDPOINT_URL_STS",
			append([]string{"AWS_ENDPOINT_URL=", "AWS_ENDPOINT_URL_S3=" + mockEndpoint}, noKeys...)},
		{"[default]\ncredential_process = exit 3\n", "exit status 3", withContainer},
		{"[default]\ncredential_process = echo hunter2\n", "credential_process", withContainer},
		{"[default]\nrole_arn = role\nsource_profile = base\n[base]\ncredential_process = echo hunter2\n",
			"credential_process", withContainer},
	} {
		t.Run(c.want, func(t *testing.T) {
			t.Setenv("AWS_SHARED_CREDENTIALS_FILE", writeFile(t, c.file))
			synctest.Test(t, func(t *testing.T) {
				m := newMock(t, serveRoles, c.env...)
				err := operations(m)["Get"](t.Context())
				require.ErrorIs(t, err, objectstore.ErrDenied)
				require.ErrorContains(t, err, c.want)
				require.NotContains(t, err.Error(), "hunter2")
				require.Empty(t, m.received())
			})
		})
	}
}

func TestHungCredentialServiceDelaysOperationsForALimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(_ http.ResponseWriter, r *http.Request, _ int) { <-r.Context().Done() }, withContainer...)
		began := time.Now()
		for name, operation := range operations(m) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			require.ErrorIs(t, operation(ctx), context.DeadlineExceeded, name)
			cancel()
		}
		require.Len(t, m.received(), 1, "the operations share one lookup")
		require.ErrorIs(t, operations(m)["Get"](t.Context()), objectstore.ErrDenied)
		require.Equal(t, 15*time.Second, time.Since(began))
	})
}

func TestAReplacedRoleIsNoticedLongBeforeItsCredentialsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			if n > 1 && r.URL.Path == "/container" {
				r.URL.Path = "/replaced"
			}
			serveRoles(w, r, n)
		}, withContainer...)
		require.Equal(t, "container", accessKeyUsed(t, m))
		time.Sleep(5 * time.Minute)
		accessKeyUsed(t, m) // starts the lookup
		require.Equal(t, "replaced", accessKeyUsed(t, m))
	})
}

func TestRoleCredentialsAreUsedUntilTheyExpireWhileRenewalFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var failing atomic.Bool
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			if failing.Load() && r.URL.Path == "/container" {
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			serveRoles(w, r, n)
		}, withContainer...)
		put(t, m, "object")
		failing.Store(true)
		time.Sleep(59 * time.Minute)
		put(t, m, "object")
		time.Sleep(time.Minute)
		require.ErrorIs(t, operations(m)["Get"](t.Context()), objectstore.ErrDenied)
		failing.Store(false)
		put(t, m, "object")
	})
}

func TestMetadataLookupObeysTheBanOnVersion1(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withoutTokens := func(w http.ResponseWriter, _ *http.Request, _ int) { w.WriteHeader(http.StatusForbidden) }
		env := append([]string{"AWS_EC2_METADATA_SERVICE_ENDPOINT=" + mockEndpoint, "AWS_EC2_METADATA_DISABLED=false",
			"AWS_EC2_METADATA_V1_DISABLED=true"}, noKeys...)
		m := newMock(t, withoutTokens, env...)
		require.ErrorIs(t, operations(m)["Get"](t.Context()), objectstore.ErrDenied)
		require.NotEmpty(t, m.received())
		for _, r := range m.received() {
			require.Equal(t, mockEndpoint+"/latest/api/token", "http://"+r.Host+r.URL.Path)
		}
	})
}
