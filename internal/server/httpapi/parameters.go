package httpapi

import (
	"fmt"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/internal/wire/kvjson"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// parameter parses a query parameter, or returns def if it is absent. The first parse error is
// stored in r.invalid.
func parameter[T any](r *request, name string, def T, parse func(string) (T, error)) T {
	if !r.query.Has(name) {
		return def
	}
	v, err := parse(r.query.Get(name))
	if err != nil && r.invalid == nil {
		r.invalid = parseProblem("parameter "+name, err)
	}
	return v
}

// requiredParameter is like parameter, but also records an error if the parameter is absent.
func requiredParameter[T any](r *request, name string, parse func(string) (T, error)) (v T) {
	if !r.query.Has(name) && r.invalid == nil {
		r.invalid = badRequest("parameter %s is missing; a registered client must send it", name)
	}
	return parameter(r, name, v, parse)
}

// parseFlag parses a boolean parameter. A parameter that is present without a value counts as true.
func parseFlag(s string) (bool, error) {
	if s == "" {
		return true, nil
	}
	yes, err := strconv.ParseBool(s)
	return yes, mustBe(s, "true or false", err)
}

// mustBe replaces a parse error with a user-friendly message that describes the expected format. It
// returns nil if err is nil.
func mustBe(s, expected string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%q must be %s", s, expected)
}

// unknownValue returns the error for a parameter whose value is not in its enumeration.
func unknownValue(s, expected string) error {
	return &kvjson.UnknownNameError{Message: fmt.Sprintf("%q must be %s", s, expected)}
}

func parseText(s string) ([]byte, error) { return []byte(s), nil }

func parseSigned(s string) (int64, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	return n, mustBe(s, "a 64-bit integer", err)
}

func parseUnsigned(s string) (uint64, error) {
	n, err := strconv.ParseUint(s, 10, 64)
	return n, mustBe(s, "a non-negative integer", err)
}

// parseMilliseconds parses a duration as milliseconds. It rounds up, so that a short duration does
// not become zero.
func parseMilliseconds(s string) (uint64, error) {
	d, err := time.ParseDuration(s)
	if err == nil && d <= 0 {
		err = strconv.ErrRange
	}
	return uint64((d + time.Millisecond - 1) / time.Millisecond),
		mustBe(s, "a positive duration, such as 500ms or 1h30m; the largest unit is h, so 30 days is 720h", err)
}

func parseConsistency(s string) (kvoncev1.Consistency, error) {
	switch s {
	case "linearizable":
		return kvoncev1.Consistency_LINEARIZABLE, nil
	case "serializable":
		return kvoncev1.Consistency_SERIALIZABLE, nil
	}
	return 0, unknownValue(s, "linearizable or serializable")
}

// newRead returns a read with the consistency and maximum age that the query specifies.
func (r *request) newRead() *kvoncev1.Read {
	m := &kvoncev1.Read{
		Consistency: parameter(r, "consistency", kvoncev1.Consistency_LINEARIZABLE, parseConsistency),
		MaxAgeMs:    parameter(r, "max_age", 0, parseMilliseconds),
	}
	if m.MaxAgeMs > 0 && m.Consistency == kvoncev1.Consistency_LINEARIZABLE && r.invalid == nil {
		r.invalid = badRequest("max_age requires consistency=serializable")
	}
	return m
}
