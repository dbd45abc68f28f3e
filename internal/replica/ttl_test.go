package replica_test

import (
	"bytes"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	shortTTL   = time.Second
	shortTTLMs = uint64(shortTTL / time.Millisecond)
	// ttlRounding is how early a TTL may end.
	ttlRounding = 2 * time.Millisecond
	// promptly is how soon after its TTL a reader must see that something has expired.
	promptly = 100 * time.Millisecond
)

// expiring is one kind of state that has a TTL.
type expiring struct {
	// start makes the writes that create it with shortTTL.
	start func(t *testing.T, leader *Node, name string)
	// exists may write, but does not renew the TTL.
	exists func(t *testing.T, leader *Node, name string) bool
}

var expirings = map[string]expiring{
	"key":       {startKey, keyExists},
	"client":    {startClient, clientExists},
	"lock":      {startLock, lockIsHeld},
	"lease":     {startLease, leaseIsHeld},
	"retention": {startRetention, messageIsRetained},
}

// precedingEvents have each let the leader's clock and the applied time drift apart.
var precedingEvents = map[string]func(t *testing.T, c *Cluster){
	"nothing":         func(*testing.T, *Cluster) {},
	"failed transfer": failTransfer,
	"paused leader":   pauseProcesses,
}

func TestG9TTLIsALowerBound(t *testing.T) {
	for eventName, event := range precedingEvents {
		for kindName, kind := range expirings {
			t.Run(kindName+" after "+eventName, func(t *testing.T) {
				Run(t, 3, nil, func(t *testing.T, c *Cluster) {
					leader := c.Leader()
					declareShortRetention(t, leader)
					// The TTL starts at three different moments between two steps of the clock.
					for round := range 3 {
						time.Sleep(3*time.Second + 17*time.Millisecond)
						event(t, c)
						require.Same(t, leader, c.Leader())
						lifetime := measureLifetime(t, leader, kind, fmt.Sprint("name", round))
						require.GreaterOrEqual(t, lifetime, shortTTL-ttlRounding)
						require.Less(t, lifetime, shortTTL+promptly)
					}
				})
			})
		}
	}
}

// measureLifetime writes continually, so that the state follows the leader's clock closely.
func measureLifetime(t *testing.T, leader *Node, kind expiring, name string) time.Duration {
	began := time.Now()
	kind.start(t, leader, name)
	for kind.exists(t, leader, name) {
		require.Less(t, time.Since(began), time.Minute)
		time.Sleep(7 * time.Millisecond)
		mustDo(t, leader, transport.Caller{}, Put("unrelated", ""))
	}
	return time.Since(began)
}

// failTransfer makes Raft reject writes while it waits for a target that has gone silent. It returns
// as soon as Raft would accept the next write.
func failTransfer(t *testing.T, c *Cluster) {
	leader := c.Leader()
	target := c.Others(leader)[0]
	address, silent := raft.NewInmemTransport(raft.ServerAddress(target.ID))
	c.Heal(target)
	time.Sleep(time.Minute) // A leader waits before it repeats a failed transfer.
	c.Isolate(target)
	leader.Net.Connect(address, silent)
	go func() { _ = leader.TransferTo(t.Context(), target.ID) }()

	rejected := 0
	for synctest.Wait(); leader.Transferring(); synctest.Wait() {
		require.Equal(t, kvoncev1.Outcome_REFUSED, leader.Do(transport.Caller{}, Put("rejected", "")).Outcome)
		rejected++
		time.Sleep(10 * time.Millisecond)
	}
	require.Greater(t, rejected, 20)
}

// pauseProcesses advances the nodes' clocks while none of their goroutines runs, as a suspension
// does. The next request is then handled before any timer fires.
func pauseProcesses(_ *testing.T, c *Cluster) {
	for _, m := range c.Nodes {
		m.Ahead.Add(int64(500 * time.Millisecond))
	}
}

func TestG9ReadsSeeAnExpiryPromptlyOnAQuietCluster(t *testing.T) {
	for _, kindName := range []string{"key", "client", "lock"} {
		t.Run(kindName, func(t *testing.T) {
			Run(t, 3, nil, func(t *testing.T, c *Cluster) {
				leader, kind := c.Leader(), expirings[kindName]
				if kindName == "key" {
					kind.exists = keyExistsAtOnce
				}
				time.Sleep(5 * time.Second)
				kind.start(t, leader, "name")
				time.Sleep(shortTTL / 2)
				mustDo(t, leader, transport.Caller{}, Put("unrelated", "")) // This postpones the regular tick.
				time.Sleep(shortTTL/2 - ttlRounding)
				require.True(t, kind.exists(t, leader, "name"))
				time.Sleep(promptly)
				require.False(t, kind.exists(t, leader, "name"))
			})
		})
	}
}

func TestExpiryCostsFewLogEntries(t *testing.T) {
	const (
		firstTTL = 10 * time.Second
		// regularTicks allows for a tick each second while anything has a TTL, and for digests.
		regularTicks = 70
	)
	for name, test := range map[string]struct {
		keys       int
		gap        time.Duration
		maxEntries int
		keysLeft   int
	}{
		"an idle cluster writes none":     {0, 0, 0, 0},
		"a distant deadline adds none":    {2, time.Hour, regularTicks, 1},
		"each key adds at most one":       {100, 430 * time.Millisecond, regularTicks + 100, 0},
		"a second adds at most 20 in all": {1000, 10 * time.Millisecond, regularTicks + 10*20, 0},
	} {
		t.Run(name, func(t *testing.T) {
			Run(t, 1, nil, func(t *testing.T, c *Cluster) {
				leader := c.Leader()
				for i := range test.keys {
					ttl := firstTTL + time.Duration(i)*test.gap
					mustDo(t, leader, transport.Caller{}, putWithTTL(fmt.Sprint("key", i), ttl))
				}
				time.Sleep(firstTTL - time.Second)
				before := leader.Stats().LastLogIndex
				time.Sleep(time.Minute)
				entries := int(leader.Stats().LastLogIndex - before)
				t.Logf("%d entries in a minute", entries)
				require.LessOrEqual(t, entries, test.maxEntries)
				require.Equal(t, test.keysLeft, leader.View().Keys())
			})
		})
	}
}

func mustDo(t *testing.T, m *Node, caller transport.Caller, request *kvoncev1.Request) *kvoncev1.Response {
	t.Helper()
	response := m.Do(caller, request)
	require.Equal(t, kvoncev1.Code_OK, response.Code, response.Message)
	return response
}

func putWithTTL(key string, ttl time.Duration) *kvoncev1.Request {
	request := Put(key, "value")
	request.GetUnregistered().GetPut().TtlMs = uint64(ttl.Milliseconds())
	return request
}

func startKey(t *testing.T, leader *Node, name string) {
	mustDo(t, leader, transport.Caller{}, putWithTTL(name, shortTTL))
}

func keyExists(t *testing.T, leader *Node, name string) bool { return Value(t, leader, name) != "" }

// keyExistsAtOnce reads the leader's own state. On virtual time, a linearizable read waits for
// Raft's next timer, during which the key can expire.
func keyExistsAtOnce(t *testing.T, leader *Node, name string) bool {
	request := Get(name)
	request.GetRead().Consistency = kvoncev1.Consistency_SERIALIZABLE
	return len(mustDo(t, leader, transport.Caller{}, request).GetRead().GetKvs()) > 0
}

func startClient(t *testing.T, leader *Node, name string) { Register(t, leader, name, shortTTLMs) }

func clientExists(_ *testing.T, leader *Node, _ string) bool {
	return leader.View().Registry().Clients() > 0
}

func startLock(t *testing.T, leader *Node, name string) {
	holder := Register(t, leader, name, shortTTLMs)
	join := &kvoncev1.Op{Kind: &kvoncev1.Op_JoinLock{JoinLock: &kvoncev1.JoinLock{Name: []byte(name)}}}
	request := Increment(1, "")
	request.GetWrite().Command.Kind = &kvoncev1.Command_Txn{Txn: &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{join}}}
	mustDo(t, leader, holder.Caller, request)
}

func lockIsHeld(_ *testing.T, leader *Node, name string) bool {
	start, end := fsm.LockRange([]byte(name))
	queue, _ := leader.View().ReadRange([]byte(start), []byte(end), 0, true)
	return len(queue) > 0
}

func callInbox(t *testing.T, leader *Node, call *kvoncev1.InboxCall) kvoncev1.InboxResult_Status {
	t.Helper()
	call.Consumer = []byte("consumer")
	command := &kvoncev1.Command{Kind: &kvoncev1.Command_Inbox{Inbox: call}}
	request := &kvoncev1.Request{Kind: &kvoncev1.Request_Unregistered{Unregistered: command}}
	return mustDo(t, leader, transport.Caller{}, request).GetCommand().GetInbox().GetStatus()
}

func declareShortRetention(t *testing.T, leader *Node) {
	declaration := &kvoncev1.SetConsumer{Spans: &kvoncev1.Spans{RetentionMs: shortTTLMs}}
	callInbox(t, leader, &kvoncev1.InboxCall{Kind: &kvoncev1.InboxCall_SetConsumer{SetConsumer: declaration}})
}

// requestLease reports whether the worker got the message.
func requestLease(t *testing.T, leader *Node, message string, worker byte) bool {
	begin := &kvoncev1.Begin{Owner: bytes.Repeat([]byte{worker}, 16), LeaseMs: shortTTLMs}
	call := &kvoncev1.InboxCall{MessageKey: []byte(message), Kind: &kvoncev1.InboxCall_Begin{Begin: begin}}
	return callInbox(t, leader, call) == kvoncev1.InboxResult_GRANTED
}

func startLease(t *testing.T, leader *Node, name string) {
	require.True(t, requestLease(t, leader, name, 1))
}

func leaseIsHeld(t *testing.T, leader *Node, name string) bool {
	return !requestLease(t, leader, name, 2)
}

// process reports whether the message was new.
func process(t *testing.T, leader *Node, message string) bool {
	kind := &kvoncev1.InboxCall_Process{Process: &kvoncev1.Process{}}
	call := &kvoncev1.InboxCall{MessageKey: []byte(message), Kind: kind}
	return callInbox(t, leader, call) == kvoncev1.InboxResult_PROCESSED
}

func startRetention(t *testing.T, leader *Node, name string) {
	require.True(t, process(t, leader, name))
}

func messageIsRetained(t *testing.T, leader *Node, name string) bool {
	return !process(t, leader, name)
}
