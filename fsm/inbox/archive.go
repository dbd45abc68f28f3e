package inbox

import (
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/internal/state/canon"
)

// Archive stores finished records outside the inbox. It may also hold records that an inbox has
// already removed or has not yet marked as archived. The inbox's [Extent] determines which records
// are live.
type Archive interface {
	// Find returns the record of a message that lies within the extent, or nil if there is none.
	Find(k Key, live Extent) (*Record, error)
	// Read returns a queue's records in order. It starts at the place from, and stops at the first
	// record whose cluster time is at or after the before argument. It limits the total
	// [Record.Size] to maxBytes, but returns at least one record if any exists.
	Read(q Queue, from Place, before, maxBytes uint64) ([]*Record, error)
}

// ErrArchiveCorrupt is wrapped by errors that report wrong or missing content in an archive.
var ErrArchiveCorrupt = errors.New("the message archive is corrupt")

// ArchiveError reports a failed read of the archive. Methods of [Inbox] panic with this error
// because no response is safe: treating the record as missing would let a finished message run
// again. If the panic interrupts a change, discard the inbox. See [CatchArchiveError].
type ArchiveError struct{ Err error }

func (e *ArchiveError) Error() string { return "cannot read archived messages: " + e.Err.Error() }

// Unwrap returns the cause.
func (e *ArchiveError) Unwrap() error { return e.Err }

// CatchArchiveError calls f and returns its error. If f panics with an [*ArchiveError],
// CatchArchiveError returns that error instead.
func CatchArchiveError(f func() error) (err error) {
	defer func() {
		switch cause := recover().(type) {
		case nil:
		case *ArchiveError:
			err = cause
		default:
			panic(cause)
		}
	}()
	return f()
}

func mustRead(err error) {
	if err != nil {
		panic(&ArchiveError{err})
	}
}

// Queue identifies either the completed or the stale records of one consumer. The records are
// ordered by [Place] and expire in that order.
type Queue struct {
	ConsumerKey
	State State
}

// queueStates lists the states in which a record never changes, except that its result may be
// dropped.
var queueStates = [...]State{Completed, Stale}

func (s State) finished() bool { return s == Completed || s == Stale }

func (a Queue) less(b Queue) bool {
	if a.ConsumerKey != b.ConsumerKey {
		return a.ConsumerKey.less(b.ConsumerKey)
	}
	return a.State < b.State
}

func (a Queue) corrupt(problem string) error {
	return fmt.Errorf("%w: consumer %q: %s", ErrArchiveCorrupt, a.Name, problem)
}

func (a Place) less(b Place) bool {
	return a.Since < b.Since || (a.Since == b.Since && a.Message < b.Message)
}

// Next returns the lowest Place that sorts after the receiver.
func (a Place) Next() Place { return Place{a.Since, a.Message + "\x00"} }

func laterPlace(a, b Place) Place {
	if a.less(b) {
		return b
	}
	return a
}

// Queue returns the queue of a finished record.
func (r *Record) Queue() Queue { return Queue{r.ConsumerKey, r.State} }

// Place returns the record's place in its queue.
func (r *Record) Place() Place { return Place{r.Since, r.Message} }

// Precedes reports whether r comes before o when finished records are sorted by queue and then by
// place.
func (r *Record) Precedes(o *Record) bool { return r.older(o) }

// Size returns the number of bytes that the record counts against quotas.
func (r *Record) Size() uint64 { return r.size() }

// WithoutResult returns a copy of the record with its result dropped, as happens when the result
// retention expires. It returns r itself if r has no result.
func (r *Record) WithoutResult() *Record {
	if !r.hasResult() {
		return r
	}
	next := *r
	next.Result = nil
	next.Response = nil
	next.ResultGone = true
	return &next
}

// DecodeArchived decodes the output of [Record.AppendValue] for the finished message with key k.
// The record does not alias value.
func DecodeArchived(k Key, value []byte) (*Record, error) {
	in := canon.NewReader(value)
	return checkFinished(decodeValue(k, in), in)
}

// DecodeFinished decodes the output of [Record.Append] for a finished message.
func DecodeFinished(record []byte) (*Record, error) {
	in := canon.NewReader(record)
	return checkFinished(decodeRecord(in), in)
}

func checkFinished(r *Record, in *canon.Reader) (*Record, error) {
	if err := in.Done(); err != nil {
		return nil, err
	}
	if !r.State.finished() || !r.valid() {
		return nil, fmt.Errorf("finished message %q of consumer %q is invalid", r.Message, r.Name)
	}
	return r, nil
}
