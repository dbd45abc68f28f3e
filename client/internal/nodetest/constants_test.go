package nodetest

import (
	"fmt"
	"time"
)

// These constants repeat unexported ones of package client and its engine, whose behavior the tests
// check.
const (
	bulkWindow           = 32
	defaultLease         = 5 * time.Second
	lockClientIdle       = time.Minute
	maxGrownLease        = 45 * time.Second
	maxLinger            = 10 * time.Millisecond
	maxSingleHandles     = 16
	maxWaitForHolder     = time.Minute
	maxWatchSearches     = 256
	monitorDelay         = 250 * time.Millisecond
	outageCheckInterval  = 5 * time.Second
	reasonRejected       = "rejected"
	reasonResolved       = "resolved"
	renewalAfterDeadline = time.Minute
	stalledReadAfter     = time.Second
	watchedPredecessors  = 8
)

// queueKey returns the documented key of a lock's holder or waiter.
func queueKey(name string, token uint64) string { return fmt.Sprintf("%s#%020d", name, token) }
