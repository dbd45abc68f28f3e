package engine

import (
	"runtime"
	"time"

	"github.com/kvonce/kvonce/internal/sys/backoff"
)

// This file has all of the engine's timeouts and delays.

// timing holds those that tests replace.
type timing struct {
	welcome    time.Duration // timeout for connecting and completing the handshake
	stagger    time.Duration // delay before the next endpoint is tried in parallel
	redirect   time.Duration // how long to wait for the leader if a follower can forward instead
	silence    time.Duration // timeout for any response while requests are in flight
	response   time.Duration // timeout for one request; above the node's own 10 s limit
	drain      time.Duration // how long to wait for the last responses on a retired stream
	leaderless time.Duration // how long to stay on a node that has no leader
	check      time.Duration // interval between checks for an unresponsive node
	probe      time.Duration // timeout for any data on a watch connection after a health check
	maxRetry   time.Duration // upper limit on a retry_after delay, because capacity may be freed sooner
	// reconnect is the delay between rounds of connection attempts, and rejected is the delay before a
	// rejected request is sent again. Both stay short, because they add to the time of a failover.
	reconnect, rejected backoff.Policy
	// leaderSearch is the delay between attempts to reach the leader while requests are forwarded.
	leaderSearch backoff.Policy
	// yield waits for the process's other runnable goroutines. Tests replace it to simulate lag.
	yield func()
}

func defaultTiming() timing {
	return timing{
		welcome:      2 * time.Second,
		stagger:      staggerDelay,
		redirect:     2 * staggerDelay,
		silence:      2 * time.Second,
		response:     15 * time.Second,
		drain:        time.Second,
		leaderless:   300 * time.Millisecond,
		check:        500 * time.Millisecond,
		probe:        1500 * time.Millisecond,
		maxRetry:     10 * time.Second,
		reconnect:    backoff.New(30*time.Millisecond, 500*time.Millisecond),
		rejected:     backoff.New(10*time.Millisecond, 250*time.Millisecond),
		leaderSearch: backoff.New(time.Second, 30*time.Second),
		yield:        runtime.Gosched,
	}
}

// Finding a node and connecting to it.
const (
	// staggerDelay is how long the client waits for an endpoint before it also tries the next one.
	// RFC 8305 recommends the same delay between connection attempts to the addresses of one host.
	staggerDelay = 250 * time.Millisecond
	// hintCooldown is how long the client ignores leader hints for an address after failing to
	// connect to it. The address that the leader advertises may be unreachable from this machine.
	hintCooldown = time.Second
	// connectTimeout is longer than a handshake can wait in a node's queue.
	connectTimeout = 20 * time.Second
	// retryLinger is how long sessions and queries keep an unused connection for their next
	// attempt.
	retryLinger = 10 * time.Second
	// maxConnFailure is how long every attempt on an established connection may fail before it is
	// replaced. By then, its address may lead to another node.
	maxConnFailure = 8 * time.Second
	// sameNodeDelay replaces extraConnDelays while a load balancer keeps choosing one node that responds
	// but cannot serve. That node may be isolated from a healthy cluster.
	sameNodeDelay = 500 * time.Millisecond
	// queryTimeout is the timeout for querying one node when there are other nodes to try.
	queryTimeout = 2 * time.Second
)

// Pacing further connections.
var (
	// extraConnDelays paces the connections to a load balancer, where only a new one can reach another
	// node. While n connections have all failed, the next is dialed extraConnDelays[n-1] after the
	// newest. Its length limits their number.
	extraConnDelays = [...]time.Duration{100 * time.Millisecond, 500 * time.Millisecond, 2 * time.Second, 8 * time.Second}
	// standbyDelay is the time between checks of the standby connections. It spares short-lived clients
	// from dialing, spreads a fleet's handshakes, and grows while a node is down or its port is full.
	standbyDelay = backoff.New(16*time.Second, time.Minute)
)

// Starting together with a fleet; see conn_crowd.go.
const (
	// crowdedHandshake is the duration from which a handshake is assumed to have waited in a queue.
	crowdedHandshake = time.Second
	// crowdPatience is how long a client in a crowd stays with a node that has no leader.
	crowdPatience = 5 * time.Second
)

// Retrying together with a fleet.
var (
	// crowdDuration is how long a client assumes that the rest of its fleet is still starting.
	crowdDuration = backoff.New(time.Minute, time.Minute)
	// crowdRetries replaces the usual delays between the attempts of a rejected request.
	crowdRetries = backoff.New(250*time.Millisecond, 2*time.Second)
)

// Sending a backlog during an outage; see engine_outage.go.
const (
	// unpacedOutage is longer than a failover.
	unpacedOutage = time.Second
	// pausesPerOutage keeps each pause a small part of the outage so far, and maxOutagePause limits
	// what it adds to the recovery from a long one.
	pausesPerOutage = 8
	maxOutagePause  = time.Second
)

// Telling a dead node from a slow one.
const (
	// probeDelay leaves most of the allowed silence for the probe's round trip.
	probeDelay = 250 * time.Millisecond
	// probeInterval limits the writes that a waiting client adds to a busy cluster.
	probeInterval = time.Second
	// minPatience is the shortest silence after which a client tries another node.
	minPatience = time.Second
	// minSpeedSample is the shortest expected transfer that, by ending early, shows a link to be
	// fast.
	minSpeedSample = 250 * time.Millisecond
	// lagCheckInterval limits what one pause of the process adds to the wait for a dead node.
	lagCheckInterval = 500 * time.Millisecond
	// pingInterval is the shortest that gRPC allows. pingTimeout is longer than the silence after which a
	// client with requests in flight has already left the node.
	pingInterval = 10 * time.Second
	pingTimeout  = 5 * time.Second
)

// Calls and the registration.
const (
	// authRetryDelay is the delay between background retries while authentication or authorization
	// fails.
	authRetryDelay = time.Second
	// upgradeRetryDelay is the delay between cancellations that a node is too old to read.
	upgradeRetryDelay = time.Second
	// endlessCallWarning is far longer than a failover.
	endlessCallWarning = 30 * time.Second
	// maxCloseReserve is the maximum part of Close's timeout that is reserved for deregistering.
	maxCloseReserve = time.Second
	// journalTTL is the default TTL of a client with a journal. The cluster's default suits clients that
	// never return, whereas this one needs its responses after a restart.
	journalTTL = 24 * time.Hour
)

// Watches.
const (
	// watchCooldown is how long watches try a failed node last, even if it is the leader.
	watchCooldown = 5 * time.Second
	// watchLinger is how long an unused connection stays open for the next watch.
	watchLinger = time.Minute
	// watchRedial is how old a failed connection must be before it is replaced. It prevents
	// thousands of watches from each dialing a node that is down.
	watchRedial = 100 * time.Millisecond
	// failedSearchPause is how long a failed search keeps its slot. It bounds the rate of attempts
	// during an outage, however many watches the client has.
	failedSearchPause = 250 * time.Millisecond
	// maxHolderPause limits the mean delay of a held lock's watch, which is otherwise one TTL.
	maxHolderPause = 10 * time.Second
)
