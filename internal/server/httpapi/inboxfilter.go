package httpapi

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var (
	filterParameters  = []string{"key_prefix", "downstream_key", "error", "since", "until"}
	messageParameters = slices.Concat([]string{"state", "min_age"}, filterParameters, pageParameters)
	letterParameters  = slices.Concat([]string{"reason", "min_age"}, filterParameters, pageParameters)
)

// inboxFilter returns the filter that the query specifies.
func (r *request) inboxFilter() *kvoncev1.InboxFilter {
	return &kvoncev1.InboxFilter{
		KeyPrefix:     []byte(parameter(r, "key_prefix", "", parseNonEmpty)),
		DownstreamKey: parameter(r, "downstream_key", "", parseSearchText),
		ErrorText:     parameter(r, "error", "", parseSearchText),
		Reason:        parameter(r, "reason", 0, parseReason),
		MinAgeMs:      parameter(r, "min_age", 0, parseMilliseconds),
		SinceUnixMs:   parameter(r, "since", 0, parseUnixMs),
		UntilUnixMs:   parameter(r, "until", 0, parseUnixMs),
	}
}

// parseNonEmpty rejects an empty filter. It usually comes from an unset variable, and a script
// would then act on every item.
func parseNonEmpty(s string) (string, error) {
	if s == "" {
		return "", errors.New("is empty; omit it to list without this filter")
	}
	return s, nil
}

func parseSearchText(s string) (string, error) {
	if !utf8.ValidString(s) {
		return "", fmt.Errorf("%q must be valid UTF-8", s)
	}
	return parseNonEmpty(s)
}

// parseUnixMs parses a time as Unix milliseconds. It never returns 0, which would disable the
// filter.
func parseUnixMs(s string) (uint64, error) {
	t, err := time.Parse(time.RFC3339, strings.Replace(s, " ", "+", 1)) // a query decodes + as a space
	return uint64(max(1, t.UnixMilli())), mustBe(s, "an RFC 3339 time, such as 2026-03-01T14:30:00Z", err)
}

func parseReason(s string) (kvoncev1.DeadLetter_Reason, error) {
	reason := kvoncev1.DeadLetter_Reason_value[strings.ToUpper(s)]
	if reason == 0 {
		return 0, unknownValue(s, "key_conflict, rejected or resolved")
	}
	return kvoncev1.DeadLetter_Reason(reason), nil
}
