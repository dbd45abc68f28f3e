package engine

// attemptTracker tracks the attempts of one request, to determine whether the request may have had
// an effect.
type attemptTracker struct {
	inFlight int  // attempts that were sent and have neither received a response nor been lost
	lost     bool // the result of some attempt will never be known
}

func (a *attemptTracker) send() { a.inFlight++ }

// settle records that an attempt has ended without being lost. Either it had no effect, or the
// engine finishes the call with its response.
func (a *attemptTracker) settle() { a.inFlight-- }

// lose records that an attempt's result is unknown, because its stream closed or the node could not
// determine the result.
func (a *attemptTracker) lose() {
	a.inFlight--
	a.lost = true
}

// noEffect reports whether every attempt was rejected or none was sent. In that case the request
// has not been applied, and never will be unless it is sent again.
func (a *attemptTracker) noEffect() bool { return a.inFlight == 0 && !a.lost }
