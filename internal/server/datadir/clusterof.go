package datadir

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvonce/kvonce/fsm"
)

// ClusterOf returns the cluster id in a data directory, which may be in use. The id is zero until
// the node has joined or founded a cluster.
func ClusterOf(path string) (fsm.ID, error) {
	var id Identity
	text, err := os.ReadFile(filepath.Join(path, identityFile))
	if errors.Is(err, fs.ErrNotExist) {
		return fsm.ID{}, nil
	} else if err == nil {
		err = json.Unmarshal(text, &id)
	}
	return fsm.ID(id.Cluster), err
}
