package registry

// OpenClient is a handle for applying one client's requests within one log entry. Call
// [OpenClient.End] before any other change to the registry. Until then, other readers see the old
// client record.
type OpenClient struct {
	registry *Registry
	// saved is the record in the registry's table of clients.
	saved *Client
	// current is the working copy, so that a batch of requests replaces the record only once.
	// Stored responses have no such copy: they change in the registry immediately.
	current Client
}

// Open returns a handle for a client. If the client is not registered or the verifier is wrong, it
// returns nil and a decision with the reason. Pass that decision to OutcomeOf for each request.
func (r *Registry) Open(id uint64, verifier Verifier) (*OpenClient, Decision) {
	if client, isRegistered := r.clients.Get(id); isRegistered {
		if client.Verifier != verifier {
			return nil, refused(WrongSecret)
		}
		return r.open(client), Decision{}
	}
	tombstone, hasTombstone := r.tombstones.Get(id)
	if !hasTombstone {
		return nil, Decision{Code: UnknownClient, Outcome: Unknown}
	}
	if tombstone.Verifier != verifier {
		return nil, refused(WrongSecret)
	}
	return nil, Decision{Code: Expired, Outcome: Unknown}
}

func (r *Registry) open(client *Client) *OpenClient {
	return &OpenClient{registry: r, saved: client, current: *client}
}

// OutcomeOf returns the decision for one request after [Registry.Open] has failed with the given
// rejection. For an expired client, it takes the outcome from the tombstone. The argument named
// first is the first outstanding sequence number that the request carries.
func (r *Registry) OutcomeOf(at LogPosition, rejection Decision, id, seq, first uint64) Decision {
	if !validRequest(seq, first) {
		return refused(Invalid)
	}
	decision := rejection
	decision.Index = at.Index
	decision.Term = at.Term

	tombstone, hasTombstone := r.tombstones.Get(id)
	if !hasTombstone || rejection.Code != Expired {
		return decision
	}
	decision.Outcome = tombstone.RecordedOutcome(seq)

	// A restore ends clients that were still registered. One that resends a request which it has
	// acknowledged has restarted from an outdated journal, its own record of requests on disk. It
	// gets Stale, as it would from the cluster in which it was registered.
	isAcknowledged := seq < tombstone.First
	if tombstone.Reason == ReasonRestored && isAcknowledged {
		decision.Code = Stale
	}
	return decision
}

// End writes the updated client back to the registry.
func (o *OpenClient) End() {
	if o.current == *o.saved {
		return
	}
	updated := o.current
	o.registry.clients.Set(updated.ID, &updated)
	if updated.deadline() != o.saved.deadline() {
		o.registry.clientsByDeadline.Remove(timedID{o.saved.deadline(), updated.ID})
		o.registry.clientsByDeadline.Add(timedID{updated.deadline(), updated.ID})
	}
	o.saved = &updated
}
