// Package inboxfile has the options and results of importing and exporting an inbox. The cluster's
// client and the SQL inbox share them, and read each other's files.
package inboxfile

// ImportOptions configures an import. The zero value reads an export, or one key per line.
type ImportOptions struct {
	// Column names the column of a CSV file that holds the keys.
	Column string
	// Raw takes each line, cell or string as a key, even if it looks like another tool's formatting.
	Raw bool
	// TrimPrefix is removed from each key. A key without it is an error.
	TrimPrefix string
	// Result is what the duplicates of a listed key receive. The default is JSON's null.
	Result []byte
	// DropUnsupportedResults lets a SQL inbox import a message with a null result if it cannot
	// represent the real one: an expired result, a stored rejection or a failed comparison.
	DropUnsupportedResults bool
	// ClosedAsStale lets a SQL inbox import a message that must never be retried, such as a redriven
	// one, as stale. Its redeliveries are then acknowledged instead of dead-lettered.
	ClosedAsStale bool
	// DryRun checks the file and the quotas, and reports what an import would do.
	DryRun bool
	// OnRejected is called for each item that is rejected or that prevents the import.
	OnRejected func(Rejection)
	// OnWarning receives warnings, such as of details that the inbox omits. The default logs them.
	OnWarning func(string)
	// OnProgress is called frequently. No two callbacks run at the same time.
	OnProgress func(Progress)
}

// ExportOptions configures an export.
type ExportOptions struct {
	// Live allows an export while workers run. Such a file can miss messages, so it is only accepted
	// for a dry run.
	Live bool
	// OnProgress is called frequently.
	OnProgress func(Progress)
}

// Phase is a step of an import or export.
type Phase string

// An import checks its whole input before it changes anything.
const (
	Reading   Phase = "reading" // copying input that cannot be read twice to a temporary file
	Checking  Phase = "checking"
	Importing Phase = "importing"
	Exporting Phase = "exporting"
)

// Progress describes how far a phase has come.
type Progress struct {
	Phase Phase
	// Done and Total count items, or bytes while Reading. Total is 0 if it is unknown.
	Done, Total uint64
}

// Report counts the items of an import: messages, entities, dead letters and stops.
type Report struct {
	Imported uint64
	// Found counts the items that the inbox already had, including those whose request was repeated.
	Found uint64
	// Rejected counts the items that the inbox has in another state, which it keeps.
	Rejected uint64
}

// Reason is why an item was not imported.
type Reason string

// The first five reasons describe what the inbox has under the item's key. The other two describe
// the item, and prevent the whole import.
const (
	Unfinished  Reason = "unfinished"  // a message that is running, waiting or uncertain
	Stopped     Reason = "stopped"     // a message that an operator has stopped
	Dead        Reason = "dead"        // a rejected message or a dead letter
	Conflict    Reason = "conflict"    // a different message, or a dead letter that was handled differently
	Leftover    Reason = "leftover"    // a dead letter that the export lacks, perhaps because it was applied there
	External    Reason = "external"    // its side effect is unknown, and the consumer or the store changes
	Unsupported Reason = "unsupported" // the inbox cannot represent it
)

// Rejection describes an item that was not imported.
type Rejection struct {
	Line   int // 0 for a Leftover
	Key    string
	Reason Reason
	// Detail explains the reason and its remedy to a person.
	Detail string
}
