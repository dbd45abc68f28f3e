package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/localadmin"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// fleetAdmin is the operator's client, which is not part of the fleet.
type fleetAdmin interface {
	store
	// enableAuth returns the token of a user who has every permission.
	enableAuth(ctx context.Context) (token string, err error)
	// leadingTerm returns 0 unless the node is the leader.
	leadingTerm(ctx context.Context, endpoint string) (uint64, error)
	transfer(ctx context.Context, c *fleetCluster, from, to int) error
	versions(ctx context.Context, prefix string) (map[string]int64, error)
	// profiler returns the client and the base URL for a node's pprof handlers.
	profiler(c *fleetCluster, node int) (*http.Client, string)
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

func (k kvonce) leadingTerm(ctx context.Context, endpoint string) (uint64, error) {
	s, err := k.Status(ctx, endpoint)
	if s.GetRole() != "leader" {
		return 0, err
	}
	return s.GetTerm(), err
}

func (k kvonce) transfer(ctx context.Context, _ *fleetCluster, _, to int) error {
	_, err := k.TransferLeader(ctx, fmt.Sprint("n", to))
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

func (kvonce) profiler(c *fleetCluster, node int) (*http.Client, string) {
	return localadmin.HTTPClient(c.dataDir(node)), "http://localhost"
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

func (e etcd) leadingTerm(ctx context.Context, endpoint string) (uint64, error) {
	s, err := e.Status(ctx, endpoint)
	if err != nil || s.Leader != s.Header.MemberId {
		return 0, err
	}
	return s.RaftTerm, nil
}

func (e etcd) transfer(ctx context.Context, c *fleetCluster, from, to int) error {
	target, err := e.Status(ctx, c.endpoints[to])
	if err != nil {
		return err
	}
	leader, err := openEtcd(c.endpoints[from:from+1], &c.encryption) // followers do not forward this request
	if err != nil {
		return err
	}
	defer leader.close()
	_, err = leader.(etcd).MoveLeader(ctx, target.Header.MemberId)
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

func (etcd) profiler(c *fleetCluster, node int) (*http.Client, string) {
	connections := &http.Client{Transport: &http.Transport{TLSClientConfig: c.encryption.client}}
	return connections, "https://" + c.port(node, etcdSecureHTTPService)
}
