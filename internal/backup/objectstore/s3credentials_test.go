package objectstore_test

import (
	"context"
	"fmt"
	"net/http"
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

// Settings that select a source of credentials. All of them point to the mock.
var (
	noKeys        = []string{"AWS_ACCESS_KEY_ID=", "AWS_SECRET_ACCESS_KEY=", "AWS_EC2_METADATA_SERVICE_ENDPOINT=" + mockEndpoint}
	withInstance  = append([]string{"AWS_EC2_METADATA_DISABLED=false"}, noKeys...)
	withContainer = append([]string{"AWS_CONTAINER_CREDENTIALS_FULL_URI=" + mockEndpoint + "/container"}, noKeys...)
)

// serveRoles issues credentials for an hour, whose access key names their source.
func serveRoles(w http.ResponseWriter, r *http.Request, _ int) {
	expiry := time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	switch path := r.URL.Path; {
	case path == "/":
		fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
			<AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>s</SecretAccessKey>
			<Expiration>%s</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
			r.FormValue("WebIdentityToken"), expiry)
	case strings.HasSuffix(path, "/security-credentials/"):
		fmt.Fprint(w, "instance")
	case strings.HasSuffix(path, "/instance") || path == "/container":
		fmt.Fprintf(w, `{"Code": "Success", "AccessKeyId": %q, "SecretAccessKey": "s", "Expiration": %q}`, filepath.Base(path), expiry)
	}
}

// accessKeyUsed stores an object, and returns the access key that signed the request.
func accessKeyUsed(t *testing.T, m *mock) (key string) {
	put(t, m, "object")
	synctest.Wait()
	for _, r := range m.received() {
		if _, rest, ok := strings.Cut(r.Header.Get("Authorization"), "Credential="); ok {
			key, _, _ = strings.Cut(rest, "/")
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
	for want, env := range map[string][]string{
		"static":    {"AWS_ACCESS_KEY_ID=static\n"},
		"web":       append([]string{"AWS_WEB_IDENTITY_TOKEN_FILE=" + writeFile(t, "web"), "AWS_ROLE_ARN=role"}, noKeys...),
		"container": withContainer,
		"instance":  withInstance,
	} {
		synctest.Test(t, func(t *testing.T) { require.Equal(t, want, accessKeyUsed(t, newMock(t, serveRoles, env...))) })
	}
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
		{"", "no access key was found", append([]string{"AWS_PROFILE=missing"}, withInstance...)},
		{"", "AWS_WEB_IDENTITY_TOKEN_FILE", append([]string{"AWS_WEB_IDENTITY_TOKEN_FILE=missing"}, withInstance...)},
		{"[default]\naws_secret_access_key hunter2\n", "shared AWS files", withInstance},
	} {
		t.Setenv("AWS_SHARED_CREDENTIALS_FILE", writeFile(t, c.file))
		synctest.Test(t, func(t *testing.T) {
			m := newMock(t, serveRoles, c.env...)
			err := operations(m)["Get"](t.Context())
			require.ErrorIs(t, err, objectstore.ErrDenied)
			require.ErrorContains(t, err, c.want)
			require.NotContains(t, err.Error(), "hunter2")
			require.Empty(t, m.received())
		})
	}
}

func TestHungMetadataServiceDelaysOperationsBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(_ http.ResponseWriter, r *http.Request, _ int) { <-r.Context().Done() }, withInstance...)
		began := time.Now()
		for name, operation := range operations(m) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			require.ErrorIs(t, operation(ctx), context.DeadlineExceeded, name)
			cancel()
		}
		require.Len(t, m.received(), 1, "the operations share one lookup")
		require.ErrorIs(t, operations(m)["Get"](t.Context()), objectstore.ErrDenied)
		require.Equal(t, 2*time.Second, time.Since(began))
	})
}

func TestAReplacedRoleIsNoticedLongBeforeItsCredentialsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMock(t, func(w http.ResponseWriter, r *http.Request, n int) {
			if n > 1 && r.URL.Path == "/container" {
				r.URL.Path = "/instance"
			}
			serveRoles(w, r, n)
		}, withContainer...)
		require.Equal(t, "container", accessKeyUsed(t, m))
		time.Sleep(5 * time.Minute)
		accessKeyUsed(t, m) // starts the lookup
		require.Equal(t, "instance", accessKeyUsed(t, m))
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
