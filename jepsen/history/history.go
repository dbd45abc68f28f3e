// Package history stores a run's client operations and harness events in files that can be checked
// again later.
package history

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"time"
)

// Kind is the type of an operation.
type Kind string

// The kinds of operations, in three groups: writes, operations on payments, and reads.
const (
	Append, Increment, Put, Delete, CompareAndSet, PutIfAbsent, Transfer Kind = "append", "increment", "put", "delete", "cas", "put-if-absent", "transfer"

	Process, Begin, Complete, Abandon, Resolve Kind = "process", "begin", "complete", "abandon", "resolve"

	List, Count, Get, Balances, Scan, Settled Kind = "list", "count", "get", "balances", "scan", "settled"
)

// Grant is an operation that begins a new message. The operation's Number field holds the fencing
// token.
const Grant Kind = "grant"

// Deliver is an operation that processes a message, identified by the Consumer and Key fields. The
// Argument field identifies the result that this delivery offers, and the Answer field identifies
// the result that it receives. Number is the value of the counter that the message incremented.
// Absent means that the result has expired.
const Deliver Kind = "deliver"

// Declare is an operation that sets a consumer's retention periods. It uses the Consumer, Retention
// and ResultRetention fields.
const Declare Kind = "declare"

// Writes reports whether operations of this kind modify state.
func (k Kind) Writes() bool {
	switch k {
	case List, Count, Get, Balances, Scan, Settled, Watch, Ledger, Hold, Tenure, Orphan, Tally, ReadEntries:
		return false
	}
	return true
}

// Compares reports whether operations of this kind modify state only if a comparison succeeds.
func (k Kind) Compares() bool { return k == CompareAndSet || k == PutIfAbsent || k == Transfer }

// Outcome states whether an operation took effect.
type Outcome string

// The outcomes. Failed means that the operation certainly had no effect. Unknown means that the
// operation may have taken effect, or may do so later.
const (
	Applied Outcome = "applied"
	Failed  Outcome = "not_applied"
	Unknown Outcome = "unknown"
)

// Operation is one client call, from before its first byte was sent until after its last response
// was read. It covers all attempts with the same client and sequence number.
type Operation struct {
	ID uint64 `json:"id"`
	// Process names the goroutine that made the call. Each process makes one call at a time.
	Process string `json:"process"`
	// Client and Sequence identify the request. Client is 0 for reads and for calls without a
	// registered client.
	Client   uint64 `json:"client,omitempty"`
	Sequence uint64 `json:"sequence,omitempty"`
	Kind     Kind   `json:"kind"`
	Key      string `json:"key"`
	// Argument is the appended element, the written value, or "from>to:amount" for a transfer.
	Argument string `json:"argument,omitempty"`
	// Expect is the expected value of a compare-and-set. For a transfer, it is a revision, and
	// neither account may have changed since that revision.
	Expect string `json:"expect,omitempty"`
	// Consistency is the consistency level of a read: "serializable", or empty for linearizable.
	Consistency string `json:"consistency,omitempty"`
	// Consumer and the retention periods are used by Deliver and Declare operations; see those
	// constants.
	Consumer        string        `json:"consumer,omitempty"`
	Retention       time.Duration `json:"retention,omitempty"`
	ResultRetention time.Duration `json:"result_retention,omitempty"`
	// These fields are specific to some kinds of operations:
	//
	//   - Edits lists the edits of a Change operation.
	//   - Watch records what a Watch operation requested and received.
	//   - Lock describes an operation on a lock.
	//   - Deliveries lists the messages of a ProcessBatch, Consume or Handle operation.
	//   - Booking is the transaction of a Book operation.
	//   - Revisions, Values or Entries is the result of a Ledger read. ReadEntries also sets Entries.
	Edits      []Edit            `json:"edits,omitempty"`
	Watch      *WatchRecord      `json:"watch,omitempty"`
	Lock       *LockRecord       `json:"lock,omitempty"`
	Revisions  map[string]uint64 `json:"revisions,omitempty"`
	Values     map[string]string `json:"values,omitempty"`
	Deliveries []Delivery        `json:"deliveries,omitempty"`
	Booking    *Booking          `json:"booking,omitempty"`
	Entries    []Entry           `json:"entries,omitempty"`

	Outcome Outcome `json:"outcome"`
	// Code is the error code that explains why the operation failed or its outcome is unknown.
	Code string `json:"code,omitempty"`
	// Answer is the value that a read returned. Number is the numeric result of a write or a Count
	// operation. Absent means that a read found nothing.
	Answer string `json:"answer,omitempty"`
	Number int64  `json:"number,omitempty"`
	Absent bool   `json:"absent,omitempty"`
	// Index, Term and Revision give the position of the response in the log. For a read, Index is
	// the log index of the state that was read.
	Index    uint64 `json:"index,omitempty"`
	Term     uint64 `json:"term,omitempty"`
	Revision uint64 `json:"revision,omitempty"`
	Node     string `json:"node,omitempty"`
	Replayed bool   `json:"replayed,omitempty"`
	// Duplicate means that the inbox recognized the delivered message as a duplicate.
	Duplicate bool `json:"duplicate,omitempty"`
	// Start and End are nanoseconds on the run's clock. End is 0 if the operation is not known to
	// have ended.
	Start int64 `json:"start"`
	End   int64 `json:"end,omitempty"`
	// Attempts lists the individual attempts, if the workload sent and recorded them separately.
	Attempts []Attempt `json:"attempts,omitempty"`
}

// Attempt is one transmission of a request, and its response.
type Attempt struct {
	Node     string  `json:"node"`
	Outcome  Outcome `json:"outcome"`
	Code     string  `json:"code,omitempty"`
	Answer   string  `json:"answer,omitempty"`
	Number   int64   `json:"number,omitempty"`
	Index    uint64  `json:"index,omitempty"`
	Term     uint64  `json:"term,omitempty"`
	Revision uint64  `json:"revision,omitempty"`
	Replayed bool    `json:"replayed,omitempty"`
	Start    int64   `json:"start"`
	End      int64   `json:"end,omitempty"`
}

// EventType is the type of an event.
type EventType string

// The types of events.
const (
	FaultInjected  EventType = "fault-injected"
	FaultConfirmed EventType = "fault-confirmed"
	FaultHealed    EventType = "fault-healed"
	Leader         EventType = "leader"  // Node is the leader of Term
	Started        EventType = "started" // Node's process started
	Exited         EventType = "exited"  // Node's process exited; Text is the exit code
	Digest         EventType = "digest"  // Node's state has Digest after log entry Index
	// Node, whose process started after Event.Since, first reported ready at Index.
	Ready    EventType = "ready"
	Restored EventType = "restored"
	Archived EventType = "archived" // Node's archive was seen to contain records for the first time.
	Usage    EventType = "usage"    // Node uses Event.Bytes bytes of the resource named in Event.Text.
	Charged  EventType = "charged"  // the payment named by Text was charged outside the cluster
	Rebuilt  EventType = "rebuilt"  // the cluster is down, and is about to be restored or recovered
	Note     EventType = "note"
)

// The resources that Usage events report on.
const (
	Memory      = "memory"
	DataDisk    = "data directory"
	ArchiveDisk = "archive"
)

// Event is something that the harness did or observed.
type Event struct {
	At   int64     `json:"at"` // nanoseconds on the run's clock
	Type EventType `json:"type"`
	Node string    `json:"node,omitempty"`
	// Fault is the name of the fault. Its injection, confirmation and healing events all use the
	// same name.
	Fault  string `json:"fault,omitempty"`
	Text   string `json:"text,omitempty"`
	Term   uint64 `json:"term,omitempty"`
	Index  uint64 `json:"index,omitempty"`
	Digest string `json:"digest,omitempty"`
	Bytes  int64  `json:"bytes,omitempty"`
	// Cluster is the id of the cluster that a digest belongs to.
	Cluster string `json:"cluster,omitempty"`
	// Since is set on a Ready event. The node's process is known to have started after this time.
	Since int64 `json:"since,omitempty"`
	// Quorum is set on a FaultInjected event if the fault leaves a working quorum.
	Quorum bool `json:"quorum,omitempty"`
	// Health is set on a Surveyed event, and Footprint on a Measured event.
	Health    []Health   `json:"health,omitempty"`
	Footprint *Footprint `json:"footprint,omitempty"`
	// Contents is set on an Audited event, Listing on a Listed event and Point on an Inspected
	// event.
	Contents *Contents `json:"contents,omitempty"`
	Listing  *Listing  `json:"listing,omitempty"`
	Point    *Point    `json:"point,omitempty"`
}

// Write writes records as JSON, one per line.
func Write[T any](w io.Writer, records []T) error {
	out := bufio.NewWriter(w)
	lines := json.NewEncoder(out)
	for i := range records {
		if err := lines.Encode(records[i]); err != nil {
			return fmt.Errorf("record %d: %w", i+1, err)
		}
	}
	return out.Flush()
}

// maxLineBytes limits the length of a line. The limit is large enough for an operation that
// contains an entire list.
const maxLineBytes = 64 << 20

// Read reads all records written by Write. A parse error includes the line number.
func Read[T any](r io.Reader) (all []T, err error) {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxLineBytes)
	for n := 1; lines.Scan(); n++ {
		var record T
		if err := json.Unmarshal(lines.Bytes(), &record); err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
		all = append(all, record)
	}
	return all, lines.Err()
}
