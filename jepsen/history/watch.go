package history

// The operations of the watch workload.
const (
	// Change is a transaction that applies the operation's Edits. It also creates the ledger entry
	// named by Key.
	Change Kind = "change"
	// Watch is one call of Client.Watch, from its start to its last batch. The Code field holds the
	// error that ended the watch, if any.
	Watch Kind = "watch"
	// Ledger is a read of all ledger entries under the prefix in Key. It runs after all other
	// operations. An entry's revision shows whether and when the corresponding write was applied,
	// even if the writer never got a response.
	Ledger Kind = "ledger"
)

// ChangeLedger is the key prefix of the ledger entries that Change operations create.
const ChangeLedger = "ledger/change/"

// EditType is what an Edit does.
type EditType string

// The types of edits. A key that is written by EditTTL or EditEphemeral is never edited again.
const (
	EditPut         EditType = "put"
	EditTTL         EditType = "put-ttl"
	EditEphemeral   EditType = "put-ephemeral"
	EditDelete      EditType = "delete"
	EditDeleteRange EditType = "delete-range"
)

// Edit is one operation of a transaction. End is the exclusive end of a deleted range.
type Edit struct {
	Type  EditType `json:"type"`
	Key   string   `json:"key"`
	End   string   `json:"end,omitempty"`
	Value string   `json:"value,omitempty"`
}

// WatchRecord is a watch of the keys in [Start, End).
type WatchRecord struct {
	Start string `json:"start"`
	End   string `json:"end"`
	// A watch starts with a listing if Listing is set, or after the revision in the After field. If
	// neither is set, it starts at the current revision.
	Listing bool   `json:"listing,omitempty"`
	After   uint64 `json:"after,omitempty"`
	// NoReset means that the watcher asked for an error instead of a reset. Gone means that the
	// watcher received that error.
	NoReset bool `json:"no_reset,omitempty"`
	Gone    bool `json:"gone,omitempty"`
	// Target is the revision that the watcher had to reach at the end of the run.
	Target  uint64  `json:"target,omitempty"`
	Batches []Batch `json:"batches,omitempty"`
}

// Contains reports whether a key is watched.
func (w *WatchRecord) Contains(key string) bool { return key >= w.Start && key < w.End }

// Batch is the recorded form of a client.WatchBatch.
type Batch struct {
	At       int64      `json:"at"`
	Revision uint64     `json:"revision"`
	Reset    bool       `json:"reset,omitempty"`
	Listing  bool       `json:"listing,omitempty"`
	More     bool       `json:"more,omitempty"`
	Events   []KeyEvent `json:"events,omitempty"`
}

// KeyEventType is the way in which a key changed.
type KeyEventType string

// The types of key events.
const (
	KeyPut     KeyEventType = "put"
	KeyDeleted KeyEventType = "delete"
	KeyExpired KeyEventType = "expire"
)

// KeyEvent is the recorded form of a client.Event. Only put events have a value, a creation
// revision and a version.
type KeyEvent struct {
	Type     KeyEventType `json:"type"`
	Key      string       `json:"key"`
	Revision uint64       `json:"revision"`
	Value    string       `json:"value,omitempty"`
	Created  uint64       `json:"created,omitempty"`
	Version  uint64       `json:"version,omitempty"`
}
