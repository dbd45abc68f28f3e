package engine

import (
	"regexp"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// usesJournalTTL reports whether the client, rather than its caller or the cluster, chooses the TTL.
func (c *Config) usesJournalTTL() bool { return c.Journal != "" && c.TTL == 0 }

// firstTTL returns the TTL that a new registration requests. 0 selects the cluster's default.
func (c *Config) firstTTL() time.Duration {
	if c.usesJournalTTL() {
		return journalTTL
	}
	return c.TTL
}

// adoptMaxTTL reports whether the cluster has rejected the default TTL of a journal. If so, the
// registration's next attempt requests the cluster's maximum.
func (e *engine) adoptMaxTTL(r *kvoncev1.Response) bool {
	if r.GetCode() != kvoncev1.Code_INVALID || !e.config.usesJournalTTL() {
		return false
	}
	maximum := time.Duration(maxTTLMs(r)) * time.Millisecond
	if maximum == 0 || maximum == e.requestedTTL {
		return false
	}
	e.requestedTTL = maximum
	return true
}

// ttlRangeOf0110 matches the only place in which a node of version 0.11.0 reports the maximum.
var ttlRangeOf0110 = regexp.MustCompile(`must be \d+ to (\d+) ms`)

// maxTTLMs returns the maximum that the rejection of a TTL reports, or 0.
func maxTTLMs(r *kvoncev1.Response) uint64 {
	match := ttlRangeOf0110.FindStringSubmatch(r.GetMessage())
	if r.GetLimit() > 0 || match == nil {
		return r.GetLimit()
	}
	maximum, err := strconv.ParseUint(match[1], 10, 64)
	if err != nil {
		return 0
	}
	return maximum
}
