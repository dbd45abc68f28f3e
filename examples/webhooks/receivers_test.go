package webhooks

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// scenario tests one receiver. All its delivery IDs start with prefix.
type scenario struct {
	*service
	cluster *localcluster.Cluster
	inbox   client.Inbox
	prefix  string
}

var scenarios = []struct {
	name string
	run  func(*scenario, *testing.T)
}{
	{"bad signature", (*scenario).badSignature},
	{"missing delivery ID", (*scenario).missingDeliveryID},
	{"duplicates", (*scenario).duplicates},
	{"different body", (*scenario).differentBody},
	{"large body", (*scenario).largeBody},
	{"concurrent duplicates", (*scenario).concurrentDuplicates},
	{"leader kill", (*scenario).leaderKill},
}

func TestReceivers(t *testing.T) {
	t.Parallel()
	cluster := clustertest.Start(t, localcluster.Config{RestartDelay: 50 * time.Millisecond})
	admin, token := enableAuthentication(t, cluster)
	var services []*service
	for _, r := range installedReceivers(t) {
		s := r.start(t, cluster, token, 2, t.Output())
		services = append(services, s)
		for i, c := range scenarios {
			t.Run(r.name+"/"+c.name, func(t *testing.T) {
				c.run(&scenario{s, cluster, admin.Inbox(), fmt.Sprintf("%s-%d-", r.name, i)}, t)
			})
		}
		t.Run(r.name+"/shutdown", func(t *testing.T) { shutdown(t, r.start(t, cluster, token, 1, t.Output())) })
	}
	t.Run("cluster down", func(t *testing.T) { clusterDown(t, cluster, services) })
}

// enableAuthentication returns an administrator's client, and a token for the consumer "github".
func enableAuthentication(t *testing.T, cluster *localcluster.Cluster) (*client.Client, string) {
	adminToken, changes := newUser("admin", &kvoncev1.Grant{Right: kvoncev1.Grant_ADMINISTER})
	token, more := newUser("receiver",
		&kvoncev1.Grant{Right: kvoncev1.Grant_WRITE, Space: kvoncev1.Grant_MESSAGES, Name: []byte("github")})
	admin, err := client.Open(t.Context(), client.WithEndpoints(cluster.Endpoints()...), client.WithToken(adminToken))
	require.NoError(t, err)
	t.Cleanup(func() { _ = admin.Close(context.Background()) })
	enable := &kvoncev1.AccessChange{Kind: &kvoncev1.AccessChange_Enable{Enable: true}}
	_, err = admin.ChangeAccess(t.Context(), append(append(changes, more...), enable)...)
	require.NoError(t, err)
	return admin, token
}

func newUser(name string, grant *kvoncev1.Grant) (string, []*kvoncev1.AccessChange) {
	token, hash := client.NewToken()
	return token, []*kvoncev1.AccessChange{
		{Kind: &kvoncev1.AccessChange_SetRole{SetRole: &kvoncev1.Role{Name: name, Grants: []*kvoncev1.Grant{grant}}}},
		{Kind: &kvoncev1.AccessChange_SetUser{SetUser: &kvoncev1.User{Name: name, Roles: []string{name}}}},
		{Kind: &kvoncev1.AccessChange_AddToken{AddToken: &kvoncev1.Token{Hash: hash, User: name}}},
	}
}

func (s *scenario) id(n int) string { return fmt.Sprint(s.prefix, n) }

// requireHandledOnce requires exactly one side effect for each of the first n IDs, and no others.
func (s *scenario) requireHandledOnce(t *testing.T, n int) {
	want := map[string]int{}
	for i := range n {
		want[s.id(i)] = 1
	}
	require.Equal(t, want, s.handled(t, s.prefix))
}

// requireNoEffect checks that calling the send function neither stores a record nor runs the
// handler.
func (s *scenario) requireNoEffect(t *testing.T, send func()) {
	records := func() uint64 {
		stats, err := s.inbox.Stats(t.Context())
		require.NoError(t, err)
		return stats.GetRecords()
	}
	recordsBefore, handledBefore := records(), s.handled(t, "")
	send()
	require.Equal(t, recordsBefore, records())
	require.Equal(t, handledBefore, s.handled(t, ""))
}

func (s *scenario) badSignature(t *testing.T) {
	genuine := signed(s.id(0))
	s.requireNoEffect(t, func() {
		for _, forged := range []delivery{
			{genuine.id, genuine.body, ""},
			{genuine.id, genuine.body, "sha256=00"},
			{genuine.id, genuine.body, "sha256=\u00e9"},
			{genuine.id, genuine.body, sign("another secret", genuine.body)},
			{genuine.id, genuine.body + " ", genuine.signature},
			{genuine.id, "", genuine.signature},
		} {
			require.Equal(t, http.StatusUnauthorized, s.post(t, 0, forged), "%+v", forged)
		}
	})
	s.deliver(t, 0, genuine.id)
	s.requireHandledOnce(t, 1)
}

func (s *scenario) missingDeliveryID(t *testing.T) {
	s.requireNoEffect(t, func() { require.Equal(t, http.StatusBadRequest, s.post(t, 0, signed(""))) })
}

func (s *scenario) duplicates(t *testing.T) {
	for i := range 3 {
		s.deliver(t, i, s.id(i))
		for instance := range 4 {
			require.Equal(t, http.StatusOK, s.post(t, instance, signed(s.id(i))))
		}
		record, err := s.inbox.Message(t.Context(), "github", s.id(i))
		require.NoError(t, err)
		require.Equal(t, client.MessageCompleted, record.State)
	}
	s.requireHandledOnce(t, 3)
}

func (s *scenario) differentBody(t *testing.T) {
	s.deliver(t, 0, s.id(0))
	require.Equal(t, http.StatusUnprocessableEntity, s.post(t, 1, delivery{s.id(0), "{}", sign(secret, "{}")}))
	s.requireHandledOnce(t, 1)
}

// largeBody sends a delivery whose body exceeds the cluster's request size limit.
func (s *scenario) largeBody(t *testing.T) {
	body := `{"diff": "` + strings.Repeat("x", 10<<20) + `"}`
	for instance := range 2 {
		require.Equal(t, http.StatusOK, s.post(t, instance, delivery{s.id(0), body, sign(secret, body)}))
	}
	s.requireHandledOnce(t, 1)
}

// deliverConcurrently sends duplicates of a delivery to both instances. As soon as any duplicate is
// acknowledged, the side effect must have happened.
func (s *scenario) deliverConcurrently(t *testing.T, id string, copies int) {
	var senders sync.WaitGroup
	for instance := range copies {
		senders.Go(func() {
			s.deliver(t, instance, id)
			require.Equal(t, 1, s.handled(t, id)[id])
		})
	}
	senders.Wait()
}

func (s *scenario) concurrentDuplicates(t *testing.T) {
	const deliveries = 5
	for i := range deliveries {
		s.deliverConcurrently(t, s.id(i), 8)
	}
	s.requireHandledOnce(t, deliveries)
}

func (s *scenario) leaderKill(t *testing.T) {
	var sent atomic.Int64
	awaitDeliveries := func() {
		goal := sent.Load() + 10
		require.Eventually(t, func() bool { return sent.Load() >= goal || t.Failed() }, waitTimeout, 5*time.Millisecond)
	}
	var senders sync.WaitGroup
	sending, stop := context.WithTimeout(t.Context(), 3*waitTimeout)
	defer senders.Wait()
	defer stop()
	for range 4 {
		senders.Go(func() {
			for sending.Err() == nil && !t.Failed() {
				s.deliverConcurrently(t, s.id(int(sent.Add(1)-1)), 2)
			}
		})
	}
	awaitDeliveries()
	_, err := s.cluster.KillLeader(sending)
	require.NoError(t, err)
	awaitDeliveries()
	stop()
	senders.Wait()
	s.requireHandledOnce(t, int(sent.Load()))
}

// clusterDown tests the receivers while the cluster is down. It tests them concurrently, because
// each receiver waits 10 s for the cluster.
func clusterDown(t *testing.T, cluster *localcluster.Cluster, services []*service) {
	clustertest.WaitReady(t, cluster)
	for _, n := range cluster.Nodes() {
		_, err := n.Stop(t.Context())
		require.NoError(t, err)
	}
	var senders sync.WaitGroup
	for _, s := range services {
		senders.Go(func() {
			id := s.name + "-outage"
			require.Contains(t, []int{503, 504}, s.post(t, 0, signed(id)), s.name)
			require.Empty(t, s.handled(t, id))
		})
	}
	senders.Wait()
	for _, n := range cluster.Nodes() {
		require.NoError(t, n.Start(t.Context()))
	}
	for _, s := range services {
		id := s.name + "-outage"
		s.deliver(t, 0, id)
		require.Equal(t, map[string]int{id: 1}, s.handled(t, id))
	}
}
