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
	"github.com/kvonce/kvonce/internal/secure"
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
func (h *host) expire() {
	ca, err := tls.LoadX509KeyPair(h.path("ca.crt"), h.path("ca.key"))
	require.NoError(h.t, err)
	own, err := tls.LoadX509KeyPair(h.path(h.id+".crt"), h.path(h.id+".key"))
	require.NoError(h.t, err)
	own.Leaf.NotAfter = time.Now().Add(-time.Minute)
	der, err := x509.CreateCertificate(rand.Reader, own.Leaf, ca.Leaf, own.Leaf.PublicKey, ca.PrivateKey)
	require.NoError(h.t, err)
	require.NoError(h.t, os.WriteFile(h.path(h.id+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
}

func TestTLSRemedies(t *testing.T) {
	const read = "get k --tls-ca @ca.crt"
	testRemedies(t, map[string]func(*testing.T, *site){
		"plaintext client": func(_ *testing.T, s *site) {
			h := s.secured()
			s.fails(exitUnavailable, "this port takes TLS alone", "get k")
			s.works("get k", "KVCLIENT_TLS_CA=@ca.crt")

			h.responds(http.StatusBadRequest, s.documented("This port requires HTTPS"), http.MethodGet, "/v1/kv/k", "")
			https := &http.Client{Transport: &http.Transport{TLSClientConfig: s.trustCA()}}
			s.eventually(func(t *assert.CollectT) {
				_, value := send(https, http.MethodGet, "https://"+h.http+"/v1/kv/k", "")
				require.Equal(t, "v", value)
			})
		},
		"wrong CA": func(_ *testing.T, s *site) {
			s.secured()
			s.kvnode("certs init --dir @other --cluster-name other")
			s.fails(exitUnavailable, "certificate signed by unknown authority", "get k --tls-ca @other/ca.crt")
			s.works(read)
		},
		"wrong name": func(_ *testing.T, s *site) {
			byName := read + " --endpoints " + strings.Replace(s.secured().client, "127.0.0.1", "localhost", 1)
			s.fails(exitUnavailable, "certificate is not valid for any names", byName)
			s.works(read)
			s.kvnode("certs node n1 --dir @ --host 127.0.0.1,n1.test --renew")
			s.fails(exitUnavailable, "certificate is valid for", byName)
			s.kvnode("certs node n1 --dir @ --host 127.0.0.1,localhost --renew")
			s.works(byName)
		},
		"expired certificate": func(_ *testing.T, s *site) {
			h := s.secured()
			h.expire()
			h.start("")
			s.fails(exitUnavailable, "certificate has expired or is not yet valid", read)
			h.certify()
			s.works(read)
		},
		"rejected peer": func(_ *testing.T, s *site) {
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
		},
		"node without a certificate": func(_ *testing.T, s *site) {
			hosts := s.founders(2)
			hosts[0].flags += " " + hosts[0].certify()
			hosts[0].start("")
			hosts[1].start("")
			s.works("put k v")
			s.fails(exitUnavailable, "the node does not use TLS", read+" --endpoints "+hosts[1].client)
			hosts[0].start("--require-tls")
			hosts[0].logs("does not accept TLS")
			hosts[1].start(hosts[1].certify())
			s.works(read + " --endpoints " + hosts[1].client)
		},
		"peer that is not listed": func(_ *testing.T, s *site) {
			hosts := s.founders(2)
			for _, h := range hosts {
				h.flags += " --require-tls " + h.certify()
			}
			hosts[0].start("--tls-peer-names=n1")
			hosts[1].start("--tls-peer-names=n1,n2")
			hosts[0].logs("is not accepted as a node certificate")
			hosts[0].start("--tls-peer-names=n1,n2")
			s.works("put k v --tls-ca @ca.crt")
		},
		"failed reload": func(t *testing.T, s *site) {
			h := s.secured()
			require.NoError(t, os.WriteFile(s.path("n1.crt"), []byte("truncated"), 0o600))
			logsAfterConnecting := func(text string) {
				s.eventually(func(t *assert.CollectT) {
					require.Equal(t, exitOK, s.try(read).code)
					require.Contains(t, h.log.String(), text)
				})
			}
			logsAfterConnecting(s.documented("certificate reload failed; keeping the previous certificate"))
			h.certify()
			logsAfterConnecting("certificate reloaded")
		},
	})
}

func TestAuthenticationRemedies(t *testing.T) {
	const root = "KVCLIENT_TOKEN_FILE=@root.token"
	// enable starts a node with authentication and a user anna, and returns her token.
	enable := func(s *site) string {
		s.secured()
		s.env = []string{"KVCLIENT_TLS_CA=@ca.crt"}
		s.works("auth enable --save-token @root.token")
		s.works("role set reader --read k", root)
		s.works("user set anna reader", root)
		s.works("token create anna --save-token @anna", root)
		token, err := os.ReadFile(s.path("anna"))
		require.NoError(s.t, err)
		return strings.TrimSpace(string(token))
	}
	testRemedies(t, map[string]func(*testing.T, *site){
		"unusable token": func(t *testing.T, s *site) {
			token := enable(s)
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
			s.works("token delete "+tokenID(t, s.path("anna")), root)
			s.fails(exitNotAllowed, "the token is not recognized", "get k", root, "KVCLIENT_TOKEN="+token)
			s.works("get k", root)
		},
		"expired token": func(_ *testing.T, s *site) {
			enable(s)
			s.works("token create anna --ttl 1ms --save-token @expired", root)
			s.fails(exitNotAllowed, "the token has expired", "get k --token-file @expired")
			s.works("token create anna --save-token @renewed", root)
			s.works("get k --token-file @renewed")
		},
		"certificate without a user": func(_ *testing.T, s *site) {
			enable(s)
			s.kvnode("certs client bob --dir @")
			const asBob = "get k --tls-cert @bob.crt --tls-key @bob.key"
			s.fails(exitNotAllowed, "which is not a user", asBob)
			s.works("user set bob reader", root)
			s.works(asBob)
		},
		"token without TLS": func(t *testing.T, s *site) {
			token := enable(s)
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
		},
		"missing permission": func(t *testing.T, s *site) {
			enable(s)
			s.works("put other v", root)
			s.fails(exitNotAllowed, "needs the read permission for key", "get other --token-file @anna")
			require.Regexp(t, `reader.*\bk\b`, s.works("role list", root))
			s.works("role set reader --read k --read other", root)
			s.works("get other --token-file @anna")
			s.works("get k --token-file @anna")
		},
		"lost root token": func(t *testing.T, s *site) {
			enable(s)
			require.NoError(t, os.Remove(s.path("root.token")))
			s.fails(exitNotAllowed, "NOT_ALLOWED", "user set bob reader --token-file @anna")
			s.works("user set bob reader", "KVCLIENT_TOKEN="+strings.TrimSpace(s.kvnode("admin token --data-dir @n1")))
		},
	})
}
