package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// certify issues a certificate for the node, creating the site's CA if necessary, and returns the
// flags that use it.
func (h *host) certify() string {
	if _, err := os.Stat(h.path("ca.crt")); err != nil {
		h.kvnode("certs init --dir @")
	}
	h.kvnode("certs node " + h.id + " --dir @ --host 127.0.0.1 --renew")
	return "--tls-ca=@ca.crt --tls-cert=@" + h.id + ".crt --tls-key=@" + h.id + ".key"
}

// secured starts a single node that requires TLS.
func (s *site) secured() *host {
	h := s.founders(1)[0]
	h.flags += " --require-tls " + h.certify()
	h.start("")
	s.works("put k v --tls-ca @ca.crt")
	return h
}

func (s *site) trustCA() *tls.Config {
	roots, err := secure.Authority(s.path("ca.crt"))
	require.NoError(s.t, err)
	return &tls.Config{RootCAs: roots}
}

// expire replaces the node's certificate with a copy that has expired.
func (h *host) expire() { h.expireIn(-time.Minute) }

func (h *host) expireIn(remaining time.Duration) {
	ca, err := tls.LoadX509KeyPair(h.path("ca.crt"), h.path("ca.key"))
	require.NoError(h.t, err)
	own, err := tls.LoadX509KeyPair(h.path(h.id+".crt"), h.path(h.id+".key"))
	require.NoError(h.t, err)
	own.Leaf.NotBefore, own.Leaf.NotAfter = time.Now().AddDate(-1, 0, 0), time.Now().Add(remaining)
	der, err := x509.CreateCertificate(rand.Reader, own.Leaf, ca.Leaf, own.Leaf.PublicKey, ca.PrivateKey)
	require.NoError(h.t, err)
	require.NoError(h.t, os.WriteFile(h.path(h.id+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
}

const readOverTLS = "get k --tls-ca @ca.crt"

func TestTLSRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"plaintext client":           remedyPlaintextClient,
		"wrong CA":                   remedyWrongCA,
		"wrong name":                 remedyWrongName,
		"expired certificate":        remedyExpiredCertificate,
		"expired client certificate": remedyExpiredClientCertificate,
		"expiring certificate":       remedyExpiringCertificate,
		"rejected peer":              remedyRejectedPeer,
		"node without a certificate": remedyNodeWithoutCertificate,
		"peer that is not listed":    remedyUnlistedPeer,
		"failed reload":              remedyFailedReload,
	})
}

func remedyPlaintextClient(_ *testing.T, s *site) {
	h := s.secured()
	s.fails(exitUnavailable, "this port takes TLS alone", "get k")
	s.works("get k", "KVCLIENT_TLS_CA=@ca.crt")

	h.responds(http.StatusBadRequest, s.documented("This port requires HTTPS"), http.MethodGet, "/v1/kv/k", "")
	https := &http.Client{Transport: &http.Transport{TLSClientConfig: s.trustCA()}}
	s.eventually(func(t *assert.CollectT) {
		_, value := send(https, http.MethodGet, "https://"+h.http+"/v1/kv/k", "")
		require.Equal(t, "v", value)
	})
}

func remedyWrongCA(_ *testing.T, s *site) {
	s.secured()
	s.kvnode("certs init --dir @other --cluster-name other")
	s.fails(exitUnavailable, "certificate signed by unknown authority", "get k --tls-ca @other/ca.crt")
	s.works(readOverTLS)
}

func remedyWrongName(_ *testing.T, s *site) {
	byName := readOverTLS + " --endpoints " + strings.Replace(s.secured().client, "127.0.0.1", "localhost", 1)
	s.fails(exitUnavailable, "certificate is not valid for any names", byName)
	s.works(readOverTLS)
	s.kvnode("certs node n1 --dir @ --host 127.0.0.1,n1.test --renew")
	s.fails(exitUnavailable, "certificate is valid for", byName)
	s.kvnode("certs node n1 --dir @ --host 127.0.0.1,localhost --renew")
	s.works(byName)
}

func remedyExpiredCertificate(_ *testing.T, s *site) {
	h := s.secured()
	h.expire()
	h.start("")
	s.fails(exitUnavailable, "certificate has expired or is not yet valid", readOverTLS)
	h.certify()
	s.works(readOverTLS)
}

func remedyExpiredClientCertificate(_ *testing.T, s *site) {
	const read = readOverTLS + " --tls-cert @anna.crt --tls-key @anna.key"
	h := s.secured()
	s.kvnode("certs client anna --dir @")
	s.newHost("anna", "").expire()
	s.fails(exitUnavailable, "the node rejected the client certificate", read)
	s.fails(exitUnavailable, secure.CertificateWarning, read)
	h.logs("rejected a client certificate")
	s.kvnode("certs client anna --dir @ --renew")
	s.works(read)
}

func remedyExpiringCertificate(t *testing.T, s *site) {
	h := s.secured()
	h.expireIn(20*24*time.Hour + time.Hour)
	h.logs("the certificate expires in")
	require.Contains(t, s.works("status --tls-ca @ca.crt"), "the certificate expires in 20 days")
	const check = "config check --id n1 --join --data-dir @unused --tls-ca=@ca.crt --tls-cert=@n1.crt --tls-key=@n1.key"
	require.Contains(t, s.kvnode(check), "warning: the certificate expires in 20 days")
	h.expireIn(time.Hour)
	https := &http.Client{Transport: &http.Transport{TLSClientConfig: s.trustCA()}}
	metrics := func() string {
		_, text := send(https, http.MethodGet, "https://"+h.http+"/metrics", "")
		return text
	}
	s.eventually(func(t *assert.CollectT) {
		require.Contains(t, metrics(), `kvonce_warning{name="certificate_urgent"} 1`)
	})
	h.certify()
	s.eventually(func(t *assert.CollectT) {
		text := metrics()
		require.Contains(t, text, "kvonce_ready 1")
		require.NotContains(t, text, `kvonce_warning{name="certificate`)
	})
}

func remedyRejectedPeer(_ *testing.T, s *site) {
	hosts := s.founders(2)
	for _, h := range hosts {
		h.flags += " --require-tls " + h.certify()
	}
	hosts[1].expire()
	hosts[0].start("")
	hosts[1].start("")
	hosts[0].logs("the certificate of n2 at")
	hosts[1].certify()
	s.works("put k v --tls-ca @ca.crt")
}

func remedyNodeWithoutCertificate(_ *testing.T, s *site) {
	hosts := s.founders(2)
	hosts[0].flags += " " + hosts[0].certify()
	hosts[0].start("")
	hosts[1].start("")
	s.works("put k v")
	s.fails(exitUnavailable, "the node does not use TLS", readOverTLS+" --endpoints "+hosts[1].client)
	hosts[0].start("--require-tls")
	hosts[0].logs("does not accept TLS")
	hosts[1].start(hosts[1].certify())
	s.works(readOverTLS + " --endpoints " + hosts[1].client)
}

func remedyUnlistedPeer(_ *testing.T, s *site) {
	hosts := s.founders(2)
	for _, h := range hosts {
		h.flags += " --require-tls " + h.certify()
	}
	hosts[0].start("--tls-peer-names=n1")
	hosts[1].start("--tls-peer-names=n1,n2")
	hosts[0].logs("is not accepted as a node certificate")
	hosts[0].start("--tls-peer-names=n1,n2")
	s.works("put k v --tls-ca @ca.crt")
}

func remedyFailedReload(t *testing.T, s *site) {
	h := s.secured()
	require.NoError(t, os.WriteFile(s.path("n1.crt"), []byte("truncated"), 0o600))
	logsAfterConnecting := func(text string) {
		s.eventually(func(t *assert.CollectT) {
			require.Equal(t, exitOK, s.try(readOverTLS).code)
			require.Contains(t, h.log.String(), text)
		})
	}
	logsAfterConnecting(s.documented("certificate reload failed; keeping the previous certificate"))
	s.eventually(func(t *assert.CollectT) {
		require.Contains(t, s.try("status --tls-ca @ca.crt").stdout, "[certificate_files]")
	})
	h.certify()
	logsAfterConnecting("certificate reloaded")
}

const rootTokenEnv = "KVCLIENT_TOKEN_FILE=@root.token"

// enableAuthentication starts a node with authentication and a user anna, and returns her token.
func (s *site) enableAuthentication() string {
	s.secured()
	s.env = []string{"KVCLIENT_TLS_CA=@ca.crt"}
	s.works("auth enable --save-token @root.token")
	s.works("role set reader --read k", rootTokenEnv)
	s.works("user set anna reader", rootTokenEnv)
	s.works("token create anna --save-token @anna", rootTokenEnv)
	token, err := os.ReadFile(s.path("anna"))
	require.NoError(s.t, err)
	return strings.TrimSpace(string(token))
}

func TestAuthenticationRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"unusable token":             remedyUnusableToken,
		"expired token":              remedyExpiredToken,
		"certificate without a user": remedyCertificateWithoutUser,
		"token without TLS":          remedyTokenWithoutTLS,
		"missing permission":         remedyMissingPermission,
		"lost root token":            remedyLostRootToken,
	})
}

func remedyUnusableToken(t *testing.T, s *site) {
	token := s.enableAuthentication()
	const file = "KVCLIENT_TOKEN_FILE=@anna"
	for _, c := range []struct {
		code         int
		symptom      string
		wrong, right string
	}{
		{exitNotAllowed, "no token was given", "", file},
		{exitNotAllowed, "is empty", "KVCLIENT_TOKEN=", "KVCLIENT_TOKEN=" + token},
		{exitUsage, "cannot read the token file", file + ".typo", file},
		{exitUsage, "is malformed", "KVCLIENT_TOKEN=OK\n" + token, "KVCLIENT_TOKEN=" + token},
		{exitNotAllowed, "not in the usual format", `KVCLIENT_TOKEN="` + token + `"`, "KVCLIENT_TOKEN=" + token},
	} {
		s.fails(c.code, c.symptom, "get k", c.wrong)
		require.Equal(t, "v", s.works("get k", c.right))
	}
	s.works("token delete --timeout 1m "+tokenID(t, s.path("anna")), rootTokenEnv)
	s.fails(exitNotAllowed, "the token is not recognized", "get k", rootTokenEnv, "KVCLIENT_TOKEN="+token)
	s.works("get k", rootTokenEnv)
}

func remedyExpiredToken(_ *testing.T, s *site) {
	s.enableAuthentication()
	s.works("token create anna --ttl 1ms --save-token @expired", rootTokenEnv)
	s.fails(exitNotAllowed, "the token has expired", "get k --token-file @expired")
	s.works("token create anna --save-token @renewed", rootTokenEnv)
	s.works("get k --token-file @renewed")
}

func remedyCertificateWithoutUser(_ *testing.T, s *site) {
	s.enableAuthentication()
	s.kvnode("certs client bob --dir @")
	const asBob = "get k --tls-cert @bob.crt --tls-key @bob.key"
	s.fails(exitNotAllowed, "which is not a user", asBob)
	s.works("user set bob reader", rootTokenEnv)
	s.works(asBob)
}

func remedyTokenWithoutTLS(t *testing.T, s *site) {
	token := s.enableAuthentication()
	s.env = nil
	// The client treats 0.0.0.0 as remote, although it reaches the site's own node.
	s.kvnode("certs node n1 --dir @ --host 127.0.0.1,0.0.0.0 --renew")
	s.endpoints[0] = strings.Replace(s.endpoints[0], "127.0.0.1", "0.0.0.0", 1)
	s.fails(exitUsage, "without TLS", "get k --token-file @anna")
	s.works("get k --token-file @anna --tls-ca @ca.crt")

	ctx, c := s.open(client.WithToken(token))
	_, err := c.Get(ctx, "k")
	require.ErrorContains(t, err, s.documented("cannot send a token to a remote host without TLS"))
	ctx, c = s.open(client.WithToken(token), client.WithTLS(s.trustCA()))
	_, err = c.Get(ctx, "k")
	require.NoError(t, err)
}

func remedyMissingPermission(t *testing.T, s *site) {
	s.enableAuthentication()
	s.works("put other v", rootTokenEnv)
	s.fails(exitNotAllowed, "needs the read permission for key", "get other --token-file @anna")
	require.Regexp(t, `reader.*\bk\b`, s.works("role list", rootTokenEnv))
	s.works("role set reader --read k --read other", rootTokenEnv)
	s.works("get other --token-file @anna")
	s.works("get k --token-file @anna")
}

func remedyLostRootToken(t *testing.T, s *site) {
	s.enableAuthentication()
	require.NoError(t, os.Remove(s.path("root.token")))
	s.fails(exitNotAllowed, "NOT_ALLOWED", "user set bob reader --token-file @anna")
	s.works("user set bob reader", "KVCLIENT_TOKEN="+strings.TrimSpace(s.kvnode("admin token --data-dir @n1")))
}
