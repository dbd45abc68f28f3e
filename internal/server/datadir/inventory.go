package datadir

import (
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/internal/sys/inventory"
)

// trackFiles adds the files that no store tracks itself.
func (d *Dir) trackFiles() {
	d.files.Expect(filepath.Join(d.path, identityFile))
	d.files.Expect(filepath.Join(d.raft(), membersFile))
	d.files.Hold(filepath.Join(d.raft(), boltFile))
}

// CheckFiles returns an *inventory.LostError if a file that the next start needs was deleted,
// renamed or replaced since the stores were opened. It blocks if the disk hangs.
func (d *Dir) CheckFiles() error {
	if err := d.files.Check(); err != nil {
		return err
	}
	// The node itself replaces node.json, so only the content identifies that file.
	path := filepath.Join(d.path, identityFile)
	var found Identity
	text, err := os.ReadFile(path)
	if err == nil && (json.Unmarshal(text, &found) != nil || found.Directory != d.Identity().Directory) {
		return &inventory.LostError{Path: path, Replaced: true}
	}
	return nil
}
