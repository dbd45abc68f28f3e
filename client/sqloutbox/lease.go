package sqloutbox

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"time"
)

const (
	renewInterval = time.Second
	leaseTime     = 5 * time.Second // as in the statement "lease"
	// offerAfter is how long a relay may have only failures before another one can take its lease.
	offerAfter = 10 * time.Second
	// maxDestinationBytes leaves room for the rest of the owner in MySQL's column.
	maxDestinationBytes = 200
)

// newOwner returns a relay's name, followed by a space and its destination if it has declared one.
func newOwner(destination string) string {
	host, _ := os.Hostname() // The name only helps an operator find the process.
	name := fmt.Sprintf("%s:%d:%.8s", strings.ReplaceAll(host, " ", "-"), os.Getpid(), rand.Text())
	return strings.TrimSuffix(name+" "+destination, " ")
}

// renew takes or extends the lease, which only prevents duplicates. Order does not depend on it.
func (r *relay) renew(ctx context.Context) error {
	if time.Since(r.renewedAt) < renewInterval {
		return nil
	}
	if !r.leased {
		r.sender.restartFailingTime()
		if err := r.register(ctx); err != nil {
			return err
		}
	}
	failing := 0
	if r.sender.hasOnlyFailedFor(offerAfter) {
		failing = 1 // The cause may be this process's configuration or network.
	}
	rows, err := r.db.Exec(ctx, r.statements["lease"], r.owner, failing, r.name, r.owner)
	if err != nil {
		return err
	}
	if leased := rows > 0; leased != r.leased || r.renewedAt.IsZero() {
		r.logger.Info("the outbox relay changed its role", "active", leased, "owner", r.owner)
	}
	if r.leased, r.renewedAt = rows > 0, time.Now(); r.leased {
		r.sender.setLease(r.renewedAt.Add(leaseTime))
		return nil
	}
	r.sender.setLease(time.Time{})
	r.indexCheckedAt = time.Time{}
	r.warnOfAnotherDestination(ctx)
	return nil
}

func (r *relay) register(ctx context.Context) error {
	if r.dialect == MySQL {
		var autocommit bool
		if err := r.queryRow(ctx, "SELECT @@autocommit", nil, &autocommit); err != nil {
			return err
		}
		if !autocommit {
			return misconfigured("the relay needs autocommit; add autocommit=1 to its connection string")
		}
	}
	_, err := r.db.Exec(ctx, r.statements["register"], r.name)
	return err
}

func (r *relay) warnOfAnotherDestination(ctx context.Context) {
	var owner string
	if r.destination == "" || r.queryRow(ctx, r.statements["owner"], []any{r.name}, &owner) != nil {
		return // The next renewal reports an outage.
	}
	if name, destination, _ := strings.Cut(owner, " "); destination != "" && destination != r.destination {
		r.warn("the active relay publishes this outbox's events to another destination; "+
			"give each service and destination its own outbox name",
			"destination", r.destination, "active_destination", destination, "active_relay", name)
	}
}
