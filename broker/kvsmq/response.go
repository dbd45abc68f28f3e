package kvsmq

import (
	"encoding/xml"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// Error is a failure that SMQ reported.
type Error struct {
	Status    int    `xml:"-"` // the HTTP status
	Code      string // such as "QueueNotExist"
	Message   string
	RequestID string `xml:"RequestId"`

	tokenRejected bool
}

func (e *Error) Error() string {
	text := adapter.HeaderValue(fmt.Sprintf("%s (status %d, request %q): %s", e.Code, e.Status, e.RequestID, e.Message))
	if remedy := e.remedy(); remedy != "" {
		text += "; " + remedy
	}
	if e.tokenRejected {
		text += "; check whether the security token has expired"
	} else if e.Code == "TimeExpired" {
		text += "; correct this machine's clock"
	}
	return text
}

// remedy returns what an operator must do, or "" for a failure that is retried indefinitely.
func (e *Error) remedy() string {
	if remedies[e.Code] == "" && e.Status == http.StatusForbidden {
		return checkAccess
	}
	return remedies[e.Code]
}

const checkAccess = "check the credentials and their RAM policy"

// remedies lists the known failures that only an operator can fix.
var remedies = map[string]string{
	"AccessDenied":               checkAccess,
	"AccessDeniedByRamPolicy":    checkAccess,
	"InvalidAccessKeyId":         "check the AccessKey ID",
	"InvalidAuthorizationHeader": "check the AccessKey ID",
	"SignatureDoesNotMatch":      "check the AccessKey secret",
	"QueueNotExist":              "create the queue, or check the endpoint's account and region",
}

func codeOf(err error) string {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}

func isPermanent(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.remedy() != ""
}

// markNotHeld marks the errors with which SMQ rejects a receipt handle.
func markNotHeld(err error) error {
	if code := codeOf(err); code == "MessageNotExist" || code == "ReceiptHandleError" {
		return fmt.Errorf("%w: %w", adapter.ErrNotHeld, err)
	}
	return err
}

var errUnreadable = errors.New("a message is unreadable; its producer may need to use base64")

type response struct {
	status   int
	date     time.Time // by SMQ's clock, rounded down to a second
	body     []byte
	hadToken bool
}

// failure returns the error for a response that does not report success.
func (r response) failure() error {
	e := &Error{Status: r.status, tokenRejected: r.hadToken && r.status == http.StatusForbidden}
	if xml.Unmarshal(r.body, e) != nil || e.Code == "" {
		// The error omits the body, which may contain messages.
		return fmt.Errorf("unexpected response with status %d and %d bytes", r.status, len(r.body))
	}
	return e
}

// decode reports whether the response is a successful one that matches output.
func (r response) decode(output any) bool {
	return r.status/100 == 2 && xml.Unmarshal(r.body, output) == nil
}

func (r response) messages() ([]stored, error) {
	var batch struct {
		XMLName xml.Name `xml:"Messages"`
		Message []stored
	}
	incomplete := func(m stored) bool { return m.ID == "" || m.ReceiptHandle == "" }
	if r.decode(&batch) && !slices.ContainsFunc(batch.Message, incomplete) {
		return batch.Message, nil
	}
	if batch.XMLName.Local != "" {
		return nil, errUnreadable
	}
	if err := r.failure(); codeOf(err) != "MessageNotExist" {
		return nil, err
	}
	return nil, nil
}

// deletions returns the result for each handle of a batch. SMQ lists only those that failed.
func (r response) deletions(handles []string) ([]error, error) {
	results := make([]error, len(handles))
	if r.status == http.StatusNoContent {
		return results, nil
	}
	var list struct {
		XMLName xml.Name `xml:"Errors"`
		Error   []struct{ ErrorCode, ErrorMessage, ReceiptHandle string }
	}
	if xml.Unmarshal(r.body, &list) != nil || len(list.Error) == 0 {
		return nil, markNotHeld(r.failure())
	}
	for _, e := range list.Error {
		err := markNotHeld(&Error{Status: r.status, Code: e.ErrorCode, Message: e.ErrorMessage})
		i := slices.Index(handles, e.ReceiptHandle)
		if i < 0 {
			return nil, err
		}
		results[i] = err
	}
	return results, nil
}
