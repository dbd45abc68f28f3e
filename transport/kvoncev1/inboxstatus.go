package kvoncev1

// Standing holds the outcome and explanation for an inbox status that the caller must treat as an
// error.
type Standing struct {
	Outcome Outcome
	// Message is a human-readable explanation.
	Message string
}

var standings = map[InboxResult_Status]Standing{
	InboxResult_CONFLICT:       {Outcome_NOT_APPLIED, "a different message has the same key; this one was dead-lettered"},
	InboxResult_IN_PROGRESS:    {Outcome_NOT_APPLIED, "another worker is processing the message; retry later"},
	InboxResult_STALE:          {Outcome_NOT_APPLIED, "a message with the same or a higher sequence was already applied for this entity"},
	InboxResult_UNCERTAIN:      {Outcome_UNKNOWN, "an external side effect may have happened; an operator must resolve the message"},
	InboxResult_COMPARE_FAILED: {Outcome_NOT_APPLIED, "a comparison in the transaction failed"},
	InboxResult_FENCED:         {Outcome_NOT_APPLIED, "stale fencing token: no grant matches this consumer, key and token; another worker may have taken over"},
	InboxResult_NOT_EXTENDED:   {Outcome_NOT_APPLIED, "lease not extended: it would outlast the downstream idempotency window"},
	InboxResult_DEAD:           {Outcome_NOT_APPLIED, "the message was rejected permanently"},
}

// Standing returns the outcome and explanation for an error status. It returns false if the status
// is not an error.
func (x InboxResult_Status) Standing() (Standing, bool) {
	s, bad := standings[x]
	return s, bad
}

// StoppedMessage replaces the explanation of a status if [InboxResult.Stopped] is set.
const StoppedMessage = "an operator has stopped the message; it waits for 'kvclient inbox resolve' or 'kvclient inbox unstop'"
