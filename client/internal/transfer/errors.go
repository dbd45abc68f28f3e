package transfer

import (
	"fmt"

	"github.com/kvonce/kvonce/client/consume"
)

// The names of the operations, for errors.
const (
	ImportOp = "inbox import"
	ExportOp = "inbox export"
)

const (
	codeInvalid           consume.Code = "INVALID_ARGUMENT"
	codeRetentionTooShort consume.Code = "RETENTION_TOO_SHORT"
	codeRefused           consume.Code = "REFUSED"
	codeConflict          consume.Code = "CONFLICT"
	codeIO                consume.Code = "ERROR"
)

func failure(code consume.Code, format string, args ...any) *consume.Error {
	return &consume.Error{Op: ImportOp, Code: code, Outcome: consume.NotApplied, Message: fmt.Sprintf(format, args...)}
}

// ioFailure returns nil if cause is nil.
func ioFailure(op, message string, cause error) error {
	if cause == nil {
		return nil
	}
	return &consume.Error{Op: op, Code: codeIO, Outcome: consume.NotApplied, Message: message, Cause: cause}
}

// StillRunning returns the error of an export that has found evidence of a running worker.
func StillRunning(evidence string) error {
	return &consume.Error{Op: ExportOp, Code: codeRefused, Outcome: consume.NotApplied, Message: evidence +
		", so the export would be incomplete; stop the workers and export again, or rehearse with --live"}
}
