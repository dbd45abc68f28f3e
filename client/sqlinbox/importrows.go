package sqlinbox

import (
	"fmt"
	"strings"

	"github.com/kvonce/kvonce/client/internal/label"
	"github.com/kvonce/kvonce/client/internal/sqlrequest"
	"github.com/kvonce/kvonce/client/internal/transfer"
)

// messageRow is a row of the messages table, or the one that would represent an item.
type messageRow struct {
	id, token, fingerprint, result []byte
	state                          string

	item        *transfer.Item
	unsupported string // why no row can represent the item, and the remedy
}

func (r messageRow) finished() bool { return r.state == stateDone || r.state == stateStale }

var importedStates = map[string]string{transfer.Completed: stateDone, transfer.Stale: stateStale,
	transfer.Dead: stateDead, transfer.Released: stateReleased, transfer.Uncertain: statePending}

func (im *importer) rowOf(item *transfer.Item) messageRow {
	id := im.rowID(string(item.Key))
	r := messageRow{id: id, token: importedToken(id), fingerprint: []byte{}, state: importedStates[item.State],
		item: item, unsupported: im.unsupportedItem(item)}
	if !item.AnyFingerprint {
		r.fingerprint = append(r.fingerprint, item.Fingerprint...)
	}
	if item.Type == transfer.DeadLetter {
		if r.state = stateDead; item.Retried {
			r.state = stateReleased
		}
	}
	switch problem := unsupportedResult(item); {
	case isClosed(item):
		r.state = stateStale
	case r.state == stateDead || r.state == stateReleased:
		r.result = nullIfEmpty(label.Text(item.Text))
	case r.state != stateDone || r.unsupported != "":
	case problem == "":
		r.result = nullIfEmpty(string(item.Result))
	case im.dropResults:
		r.result = []byte(sqlrequest.NoResult)
	default:
		r.unsupported = "a SQL inbox cannot store " + problem + "; set DropUnsupportedResults to give its duplicates null"
	}
	return r
}

func nullIfEmpty(text string) []byte { return append([]byte(nil), text...) }

// isClosed reports whether an item is a rejection that no retry may undo. A dead row would allow one.
func isClosed(item *transfer.Item) bool {
	if item.Type != transfer.DeadLetter {
		return item.State == transfer.Dead && (item.Final || item.AnyFingerprint)
	}
	return item.RedrivenAs != "" || item.RedriveKey != "" || len(item.Fingerprint) == 0 ||
		(item.Reason != transfer.Rejected && !item.NeverSent)
}

func (im *importer) unsupportedItem(item *transfer.Item) string {
	switch {
	case item.Type == transfer.Stop:
		return "a SQL inbox has no stops; run 'kvclient inbox resolve' or 'kvclient inbox unstop', and export again"
	case item.Reason == transfer.KeyConflict || len(item.ReplacedBy) > 0:
		return "a SQL inbox has no dead letter for a key's second body; save its payload if you need it, " +
			"run 'kvclient inbox discard', and export again"
	case isClosed(item) && !im.closedAsStale:
		return "a SQL inbox could retry this permanently rejected message; set ClosedAsStale to skip its redeliveries"
	case item.Type == transfer.DeadLetter && item.Deliveries == 0: // An operator has rejected every body.
	case len(item.Fingerprint) == 0 && !item.AnyFingerprint:
		return "its empty fingerprint would match every body in a SQL inbox; " +
			"export again after it has finished and expired, or import a list of keys instead"
	}
	return ""
}

func unsupportedResult(item *transfer.Item) string {
	switch {
	case item.ResultGone:
		return "an expired result"
	case item.CompareFailed:
		return "a failed comparison"
	case strings.HasPrefix(string(item.Result), "kvonce-declined:"):
		return "a declined result"
	case len(item.Result) > MaxResultBytes:
		return fmt.Sprintf("a result of more than %d bytes", MaxResultBytes)
	}
	return ""
}
