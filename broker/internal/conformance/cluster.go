package conformance

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// cluster is three kvnode processes with authentication enabled. It is the default [Store].
type cluster struct {
	t          *testing.T
	nodes      *localcluster.Cluster
	admin      *client.Client
	adminToken string
	kvclient   string // the path of the binary
}

// startCluster uses long election timeouts, so the cluster can share the machine with other tests.
func startCluster(t *testing.T) *cluster {
	binary, kvclient := clustertest.Build(t), clustertest.BuildClient(t)
	flags := append(clustertest.Steady(), "--disk-stall-timeout=10m")
	nodes := clustertest.Start(t, localcluster.Config{Binary: binary, Flags: flags})
	ctx, cancel := context.WithTimeout(t.Context(), size.waitTimeout)
	defer cancel()

	token, changes := newUser("admin", &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER})
	admin, err := client.Open(ctx, client.WithEndpoints(nodes.Endpoints()...), client.WithToken(token))
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
		defer cancel()
		_ = admin.Close(ctx) // the cluster is about to be deleted
	})
	enable := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}}
	_, err = admin.ChangeAccess(ctx, append(changes, enable)...)
	require.NoError(t, err)
	return &cluster{t: t, nodes: nodes, admin: admin, adminToken: token, kvclient: kvclient}
}

// NewConsumer returns a token with only the permissions that one consumer needs, followed by the
// nodes' addresses.
func (c *cluster) NewConsumer(ctx context.Context, consumer string) (string, error) {
	const write = kvoncev1.Grant_WRITE
	token, changes := newUser(consumer,
		&kvoncev1.Grant{Right: write, Space: kvoncev1.Grant_MESSAGES, Name: []byte(consumer)},
		&kvoncev1.Grant{Right: write, Space: kvoncev1.Grant_KEYS, Name: []byte(appliedKey(consumer))})
	_, err := c.admin.ChangeAccess(ctx, changes...)
	return token + " " + strings.Join(c.nodes.Endpoints(), " "), err
}

func (c *cluster) httpEndpoints() (urls []string) {
	for _, node := range c.nodes.Nodes() {
		urls = append(urls, "http://"+node.HTTPAddress())
	}
	return urls
}

func (c *cluster) Applied(ctx context.Context, consumer string) ([]string, error) {
	result, err := c.admin.Get(ctx, appliedKey(consumer))
	if errors.Is(err, client.ErrNotFound) {
		return nil, nil
	}
	return strings.Fields(string(result.Value)), err
}

func (c *cluster) Uncertain(ctx context.Context, consumer string) (keys []string, _ error) {
	for record, err := range c.admin.Inbox().Messages(ctx, consumer, client.MessageUncertain, 0) {
		if err != nil {
			return nil, err
		}
		keys = append(keys, record.Key)
	}
	return keys, nil
}

func (c *cluster) Readmit(ctx context.Context, consumer string) error {
	_, err := c.runbook(ctx, "retry-all", consumer, "")
	return err
}

func newUser(name string, grants ...*kvoncev1.Grant) (token string, changes []*kvoncev1.AccessChange) {
	token, hash := client.NewToken()
	return token, []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: grants}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: name, Hash: hash}}},
	}
}
