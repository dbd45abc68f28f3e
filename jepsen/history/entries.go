package history

import "fmt"

// The operations of the entries workload.
const (
	// Book is one attempt to commit the transaction in the Booking field. The attempts of a message
	// have the same Booking.ID.
	Book Kind = "book"
	// ReadEntries reads the entries of the prefix in the Key field that follow the last key that its
	// process has read. The Entries field holds them, even if the read then failed.
	ReadEntries Kind = "read-entries"
)

// A booking creates entries under both prefixes. The kept ones show which bookings were committed,
// after the exporter has deleted the others. A final Ledger read of each prefix sets Entries.
const (
	KeptEntries     = "entries/kept/"
	ExportedEntries = "entries/exported/"
)

// EntryPrefixes holds the prefixes of a booking's put_next operations, in their order.
var EntryPrefixes = []string{KeptEntries, ExportedEntries, KeptEntries}

// The relations with which a booking compares the balance.
const (
	AtLeast = ">="
	AtMost  = "<="
)

// Booking is a transaction that compares a balance, changes it, and creates entries in either branch.
type Booking struct {
	ID       uint64 `json:"id"`
	Relation string `json:"relation"`
	Operand  int64  `json:"operand"`
	// MustFail and MustFailAt are the code and the key of a failure that the booking provokes.
	MustFail   string `json:"must_fail,omitempty"`
	MustFailAt string `json:"must_fail_at,omitempty"`
	// Doomed marks a booking that follows a backup, and that the restore of that backup discards.
	Doomed bool `json:"doomed,omitempty"`

	// The other fields come from the response. Balance is the number that was compared. Keys has one
	// key for each of EntryPrefixes, or none if the response was lost.
	Succeeded bool     `json:"succeeded,omitempty"`
	Balance   int64    `json:"balance,omitempty"`
	Keys      []string `json:"keys,omitempty"`
	FailedAt  string   `json:"failed_at,omitempty"`
}

// Entry is a key that put_next created.
type Entry struct {
	Key      string `json:"key"`
	Revision uint64 `json:"revision"`
	// Booking and Position identify the operation that created the entry. Position is an index of
	// EntryPrefixes, and Succeeded reports that the operation was in the Then branch.
	Booking   uint64 `json:"booking"`
	Position  int    `json:"position"`
	Succeeded bool   `json:"succeeded"`
}

// Value returns the value that identifies the entry's operation.
func (e *Entry) Value() []byte { return fmt.Append(nil, e.Booking, e.Position, e.Succeeded) }

// SetValue is the inverse of Value.
func (e *Entry) SetValue(value []byte) error {
	_, err := fmt.Sscan(string(value), &e.Booking, &e.Position, &e.Succeeded)
	return err
}
