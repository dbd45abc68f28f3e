package registry

// Outcome states whether a request took effect. Its values are part of the log and snapshot format.
type Outcome uint8

const (
	// Applied means that the request took effect exactly once.
	Applied Outcome = 1
	// NotApplied is final: no attempt with this sequence number has taken effect or ever will.
	NotApplied Outcome = 2
	// Refused means that this attempt had no effect, but another attempt may take effect.
	Refused Outcome = 3
	// Unknown means that the request may or may not have taken effect.
	Unknown Outcome = 4
)

// Code is the reason for a Decision.
type Code uint8

const (
	// Done means that the request was executed, now or earlier. The result is in Decision.Outcome
	// and Decision.Bytes.
	Done Code = iota + 1
	// Invalid means that a sequence number, TTL or name length is out of range.
	Invalid
	// WrongSecret means that the verifier does not match the client's registration.
	WrongSecret
	// Expired means that the client expired or was closed. A request's outcome comes from its
	// tombstone.
	Expired
	// UnknownClient means that there is no client or tombstone with the given ID.
	UnknownClient
	// Stale means that the client has already acknowledged the sequence number. Nothing is
	// executed.
	Stale
	// AnswerGone means that the request was decided earlier and its response has been discarded.
	AnswerGone
	// Reused means that a different request used the same sequence number.
	Reused
	// WindowExceeded means that the sequence number is too far ahead of the first outstanding one.
	WindowExceeded
	// OutOfOrder means that an ordered client sent a request out of sequence.
	OutOfOrder
	// AnswersFull means that the quota for stored responses is exhausted. The attempt had no
	// effect.
	AnswersFull
	// AnswerTooLarge means that the response exceeds the whole quota. The request never takes
	// effect.
	AnswerTooLarge
	// Cancelled means that the client cancelled the request before it was executed.
	Cancelled
	// VerifierUsed means that the verifier of a registration belongs to another client.
	VerifierUsed
	// ClientsFull means that the maximum number of clients is registered.
	ClientsFull
	// UserClientsFull means that the user has registered the maximum number of clients.
	UserClientsFull
)

// Decision is the result of a request, keep-alive, cancellation, registration or close.
type Decision struct {
	Code    Code
	Outcome Outcome
	// Replayed reports that this is a duplicate of an attempt that was already decided.
	Replayed bool
	// Bytes is the encoded response if Code is Done.
	Bytes []byte
	// Index and Term identify the log entry in which the request was decided. For a replay, they
	// identify the original entry.
	Index, Term uint64
	// Expected is the sequence number that the client must send next if Code is OutOfOrder.
	Expected uint64
	// RetryAfter is set if Code is ClientsFull or UserClientsFull. It is the number of milliseconds
	// of cluster time until the next client can expire.
	RetryAfter uint64
	// Limit is the limit that was exceeded, if any.
	Limit uint64
	// Client is the client that a registration created or found.
	Client *Client
}

// refused rejects one attempt. Nothing is stored, so a later attempt is decided anew.
func refused(code Code) Decision { return Decision{Code: code, Outcome: Refused} }

// limitExceeded rejects one attempt because of a limit.
func limitExceeded(code Code, limit uint64) Decision {
	return Decision{Code: code, Outcome: Refused, Limit: limit}
}

// done is the decision for a successful registration, keep-alive or close.
func done(at LogPosition) Decision {
	return Decision{Code: Done, Outcome: Applied, Index: at.Index, Term: at.Term}
}

// LogPosition is the time and log position of a decision.
type LogPosition struct {
	Time        uint64 // cluster time in milliseconds
	Index, Term uint64 // position of the log entry
}

// Limits holds the settings that the registry's decisions depend on.
type Limits struct {
	// MaxClients is the maximum number of registered clients, apart from those in reserved slots.
	MaxClients uint64
	// MaxUserClients is the maximum number of clients of one user, or 0 for no separate limit.
	MaxUserClients uint64
	// Window is the value of [Client.Window] for new clients.
	Window uint64
	// DefaultTTL, MinTTL and MaxTTL are the default, minimum and maximum client TTL, in
	// milliseconds of cluster time.
	DefaultTTL, MinTTL, MaxTTL uint64
	// ClientResponseBytes and TotalResponseBytes limit the stored responses per client and in
	// total.
	ClientResponseBytes, TotalResponseBytes uint64
	// TombstoneRetention is the tombstone retention in milliseconds of cluster time.
	TombstoneRetention uint64
	// MaxTombstones is the maximum number of tombstones. The oldest are evicted first.
	MaxTombstones uint64
}

// MaxResponse returns the maximum size of a single stored response, including overhead.
func (l *Limits) MaxResponse() uint64 { return min(l.ClientResponseBytes, l.TotalResponseBytes) }
