package watch

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/sys/durable"
)

// WriteFile stores the history in a new file that only its owner can read. After an error, it
// removes that file.
//
// It uses no temporary file, which a crash would leave behind with deleted values in it. TakeFile
// rejects and deletes an incomplete file instead.
func (s *Saved) WriteFile(ctx context.Context, path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = s.write(ctx, f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return durable.SyncDir(filepath.Dir(path))
}

// TakeFile reads the file that [Saved.WriteFile] wrote, and deletes it even if it is unreadable. It
// returns nil if there is no file.
func TakeFile(path string, historyBytes int) (*Saved, error) {
	s, err := readFile(path, historyBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	// The removal needs no sync, because a file that reappears after a power cut is still correct.
	if err = errors.Join(err, os.Remove(path)); err != nil {
		return nil, err
	}
	return s, nil
}

func readFile(path string, historyBytes int) (*Saved, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	s, err := readSaved(f, historyBytes)
	return s, errors.Join(err, f.Close())
}
