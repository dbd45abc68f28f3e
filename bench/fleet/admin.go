package fleet

import (
	"context"
	"crypto/rand"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// admin does an operator's work through a client that is not part of the fleet.
type admin interface {
	// enableAuth returns the token of a user who has every permission.
	enableAuth(ctx context.Context) (token string, err error)
	transfer(ctx context.Context, c *cluster.Cluster, from, to int) error
	versions(ctx context.Context, prefix string) (map[string]int64, error)
	// profiler returns the client and the base URL for a node's pprof handlers.
	profiler(c *cluster.Cluster, node int) (*http.Client, string)
}

type kvonce struct{ *client.Client }

type etcd struct{ *clientv3.Client }

func adminOf(store cluster.Store) admin {
	if s, isEtcd := store.(cluster.EtcdStore); isEtcd {
		return etcd{s.Client}
	}
	return kvonce{store.(cluster.KvonceStore).Client}
}

const rootUser = "root"

func (k kvonce) enableAuth(ctx context.Context) (string, error) {
	token, hash := client.NewToken()
	role := &kvoncev1.Role{Name: "fleet", Grants: []*kvoncev1.Grant{
		{Right: kvoncev1.Grant_ADMINISTER},
		{Right: kvoncev1.Grant_READ, Space: kvoncev1.Grant_KEYS, Beginning: true},
		{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_KEYS, Beginning: true},
	}}
	_, err := k.ChangeAccess(ctx, []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: role}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: rootUser, Roles: []string{role.Name}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{User: rootUser, Hash: hash}}},
		{Kind: &kvoncev1.AccessChange_Enable{Enable: true}},
	}...)
	return token, err
}

func (k kvonce) transfer(ctx context.Context, _ *cluster.Cluster, _, to int) error {
	_, err := k.TransferLeader(ctx, cluster.NodeID(to))
	return err
}

func (k kvonce) versions(ctx context.Context, prefix string) (map[string]int64, error) {
	versions := map[string]int64{}
	for kv, err := range k.List(ctx, prefix) {
		if err != nil {
			return nil, err
		}
		versions[kv.Key] = int64(kv.Version)
	}
	return versions, nil
}

func (kvonce) profiler(c *cluster.Cluster, node int) (*http.Client, string) {
	return localadmin.HTTPClient(c.DataDir(node)), "http://localhost"
}

// enableAuth logs in once for the whole fleet, so that etcd hashes no password during a trial.
func (e etcd) enableAuth(ctx context.Context) (string, error) {
	password := rand.Text()
	if _, err := e.UserAdd(ctx, rootUser, password); err != nil {
		return "", err
	}
	if _, err := e.UserGrantRole(ctx, rootUser, "root"); err != nil {
		return "", err
	}
	if _, err := e.AuthEnable(ctx); err != nil {
		return "", err
	}
	login, err := e.Authenticate(ctx, rootUser, password)
	if err != nil {
		return "", err
	}
	return login.Token, nil
}

func (e etcd) transfer(ctx context.Context, c *cluster.Cluster, from, to int) error {
	target, err := e.Status(ctx, c.Endpoints[to])
	if err != nil {
		return err
	}
	leader, err := c.Open(c.Endpoints[from]) // followers do not forward this request
	if err != nil {
		return err
	}
	defer leader.Close()
	_, err = leader.(cluster.EtcdStore).Client.MoveLeader(ctx, target.Header.MemberId)
	return err
}

func (e etcd) versions(ctx context.Context, prefix string) (map[string]int64, error) {
	listed, err := e.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, err
	}
	versions := map[string]int64{}
	for _, kv := range listed.Kvs {
		versions[string(kv.Key)] = kv.Version
	}
	return versions, nil
}

func (etcd) profiler(c *cluster.Cluster, node int) (*http.Client, string) {
	connections := &http.Client{Transport: &http.Transport{TLSClientConfig: c.TLS.Client}}
	return connections, "https://" + c.Address(node, cluster.HTTPService)
}
