package objectstore

import (
	"errors"
	"path/filepath"
	"regexp"
)

var schemePattern = regexp.MustCompile(`^\s*([a-zA-Z][a-zA-Z0-9+.-]+):/`)

// IsURL reports whether location has a scheme, such as s3://, and so is not a plain path.
func IsURL(location string) bool { return schemePattern.MatchString(location) }

// Open returns the store at a location. It only parses and validates, and does no I/O.
func Open(location string) (Store, error) {
	if location == "" || IsURL(location) {
		return nil, errors.New("the location must be a directory")
	}
	root, err := filepath.Abs(location)
	if err != nil {
		return nil, err
	}
	return &directory{root: root}, nil
}
