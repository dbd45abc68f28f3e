package objectstore

import (
	"errors"
	"fmt"
)

// The kinds of failure that callers can tell apart with errors.Is.
var (
	ErrNotFound    = errors.New("the object does not exist")
	ErrDenied      = errors.New("access denied")
	ErrNoBucket    = errors.New("the bucket does not exist")
	ErrUnreachable = errors.New("the store is unreachable")
)

// failure describes a failed operation on an object or prefix. It returns nil if err is nil.
func failure(operation, location string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", operation, location, err)
}
