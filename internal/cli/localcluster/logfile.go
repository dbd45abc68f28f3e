package localcluster

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
)

const (
	// maxLogBytes is the size above which a node's log is rotated when the node starts.
	maxLogBytes = 64 << 20
	// tailBytes and tailLines limit the output of the tail function.
	tailBytes = 8 << 10
	tailLines = 5
)

// openLog opens a log for appending. A log that has grown too large is first renamed to log.1,
// replacing any existing file of that name.
func openLog(name string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return nil, err
	}
	if info, err := os.Stat(name); err == nil && info.Size() > maxLogBytes {
		if err := os.Rename(name, name+".1"); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
}

// tail returns the last lines of a log, or the error text if the log cannot be read.
func tail(name string) string {
	text, err := readEnd(name, tailBytes)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(lines[max(0, len(lines)-tailLines):], "\n")
}

func readEnd(name string, n int64) (text string, err error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return "", err
	}
	b, err := io.ReadAll(io.NewSectionReader(f, max(0, info.Size()-n), n))
	return string(b), err
}
