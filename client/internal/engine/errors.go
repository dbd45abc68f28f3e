package engine

import (
	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/internal/wire/codes"
)

// These are the types of package client's results and errors.
type (
	Code     = consume.Code
	Error    = consume.Error
	KeyValue = consume.KeyValue
	Outcome  = consume.Outcome
	Result   = consume.Result
)

// The three outcomes.
const (
	Applied    = consume.Applied
	NotApplied = consume.NotApplied
	Unknown    = consume.Unknown
)

// The codes that the engine generates. Package client exports and documents them.
const (
	codeClosed         Code = "CLIENT_CLOSED"
	codeCompareFailed  Code = "COMPARE_FAILED"
	codeEphemeralLost  Code = "EPHEMERAL_LOST"
	codeJournalFailed  Code = "JOURNAL_FAILED"
	codeLabelInvalid   Code = "LABEL_INVALID"
	codeLabelUsed      Code = "LABEL_USED"
	codeLockLost       Code = "LOCK_LOST"
	codeTooManyWaiting Code = "TOO_MANY_WAITING"
	codeUnanswered     Code = "UNANSWERED"
	codeWindowFull     Code = "WINDOW_FULL"
)

// For errors.Is, each of these equals the sentinel of the same name in package client.
var (
	errClosed          = codes.Sentinel("ErrClosed", "client closed")
	errHistoryGone     = codes.Sentinel("ErrHistoryGone", "watch history is gone")
	errJournalOutdated = codes.Sentinel("ErrJournalOutdated", "journal is outdated")
	errUnauthenticated = codes.Sentinel("ErrUnauthenticated", "authentication failed")
)
