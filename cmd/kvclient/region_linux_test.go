package main

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/node"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/jepsen/proxy"
)

// regions is a cluster with TLS and authentication, whose non-voter is behind a slow link.
type regions struct {
	*site
	voters []*host
	remote *host
	link   *proxy.Proxy // carries the Raft connections to remote
}

// regionFlags make the nodes archive messages at once, and send a snapshot to a new member.
const regionFlags = " --require-tls --archive-records=1 --trailing-entries=0 --backup-to=@store "

func (s *site) regions(voters int) *regions {
	r := &regions{site: s, voters: s.founders(voters)}
	for _, h := range r.voters {
		h.flags += regionFlags + h.certify()
		h.start("")
	}
	s.env = []string{"KVCLIENT_TLS_CA=@ca.crt"}
	s.works("status")
	s.env = append(s.env, "KVCLIENT_TOKEN="+strings.TrimSpace(s.works("auth enable")))
	for i := range 3 {
		s.works(fmt.Sprint("inbox process payments order-", i))
	}
	for _, h := range r.voters {
		s.kvnode("admin snapshot --data-dir @" + h.id)
	}
	r.remote = s.newHost("r1", "")
	r.connect()
	r.remote.flags = "--join --advertise-raft=" + r.link.Addr() + regionFlags + r.remote.certify()
	r.remote.start("")
	s.works("member add r1=" + r.link.Addr())
	r.replicate("first")
	s.eventually(func(t *assert.CollectT) {
		require.Regexp(t, `"node":"r1".*"archive_records":[1-9]`, s.try("status --json").stdout)
	})
	return r
}

func (r *regions) connect() {
	var err error
	r.link, err = proxy.New(r.address(), r.remote.raft)
	require.NoError(r.t, err)
	for _, d := range []proxy.Direction{proxy.ToTarget, proxy.ToClient} {
		require.NoError(r.t, r.link.Set(d, proxy.Flow{Delay: 20 * time.Millisecond}))
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- r.link.Run(ctx) }()
	r.t.Cleanup(func() { cancel(); <-done })
}

// replicate writes a value, and waits until the non-voter has it.
func (r *regions) replicate(value string) {
	r.works("put k " + value)
	r.eventually(func(t *assert.CollectT) {
		require.Equal(t, value, strings.TrimSpace(r.try("get k --consistency serializable --endpoints "+r.remote.client).stdout))
	})
}

// cut disconnects the non-voter, and writes a value that it does not receive.
func (r *regions) cut() {
	r.link.Refuse(true)
	r.link.ResetAll()
	r.works("put k lost")
	https := &http.Client{Transport: &http.Transport{TLSClientConfig: r.trustCA()}}
	r.eventually(func(t *assert.CollectT) {
		var metrics string
		for _, h := range r.voters {
			_, text := send(https, http.MethodGet, "https://"+h.http+"/metrics", "")
			metrics += text
		}
		require.Regexp(t, `kvonce_member_lag_entries\{member="r1",voter="false"\} [1-9]`, metrics)
	})
}

// failOver runs the documented commands on the non-voter.
func (r *regions) failOver() {
	r.remote.kill()
	for _, line := range doctest.Commands(r.t, "docs/operations/runbook.md", "second-region") {
		args := strings.NewReplacer("kvnode ", "", "/var/lib/kvonce", "@r1").Replace(line)
		if strings.HasPrefix(args, "recover") {
			require.Contains(r.t, r.kvnode(args), "first member of a new cluster")
		} else {
			r.remote.run(args) // The other flags were saved in the data directory.
		}
	}
	r.endpoints = []string{r.remote.client}
	require.Contains(r.t, r.works("status"), "all consumers are paused")
}

// join adds a host to the recovered cluster as a voter, with an empty data directory.
func (r *regions) join(h *host) {
	h.wipe()
	h.start("--join")
	r.works("member add " + h.id + "=" + h.raft)
	r.works("member promote " + h.id)
	r.endpoints = append(r.endpoints, h.client)
}

// requireData checks that the cluster has what the non-voter had received, and nothing later.
func (r *regions) requireData(value string) {
	require.Equal(r.t, value, strings.TrimSpace(r.works("get k")))
	r.eventually(func(t *assert.CollectT) { require.Equal(t, exitNotAllowed, r.try("get k --token wrong").code) })
	require.Contains(r.t, r.works("inbox process payments order-0 --json"), `"duplicate"`)
}

func TestSecondRegion(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"the first region loses power": func(t *testing.T, s *site) {
			r := s.regions(3)
			r.remote.start("")
			r.replicate("second")
			status := s.works("status")
			require.Regexp(t, `(?m)^r1 .* follower `, status)
			require.NotContains(t, status, "Warning")
			require.Regexp(t, `(?m)^r1\s+false\s`, s.works("member list"))

			old := s.awaitBackup(backupIsCurrent)
			r.cut()
			for _, h := range r.voters {
				h.kill()
			}
			r.failOver()
			s.works("inbox resume --all")
			r.requireData("second")
			recovered := s.awaitBackup(backupIsCurrent)
			require.NotEqual(t, old.ClusterID, recovered.ClusterID)
			require.DirExists(t, s.path("store/"+old.ClusterID+"/base"))
			require.DirExists(t, s.path("store/"+recovered.ClusterID+"/base"))

			// The old voters could form a quorum, but each finds the new cluster first.
			r.link.Heal()
			for _, h := range r.voters {
				h.start("")
			}
			for _, h := range r.voters {
				h.exits(node.ExitDoNotRestart, "superseded")
			}

			// The cluster grows and moves back without another recovery.
			s.works("put k third")
			for _, h := range r.voters {
				r.join(h)
			}
			s.works("member remove r1")
			r.requireData("third")
		},
		"the first region is isolated": func(t *testing.T, s *site) {
			r := s.regions(1)
			r.cut()
			r.failOver()
			r.link.Heal()
			s.eventually(func(t *assert.CollectT) {
				require.Contains(t, s.try("status --endpoints "+r.voters[0].client).stdout, "split-cluster alarm")
			})
			r.join(r.voters[0])
			s.works("inbox resume --all")
			r.requireData("first")
		},
	})
}
