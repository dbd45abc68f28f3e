package replica

import (
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/fsm"
)

// StopIfCorrupt stops the node if err indicates memory corruption. The error must come from
// serializing a view of this replica's state. StopIfCorrupt returns err.
func (r *Replica) StopIfCorrupt(err error) error { return r.machine.stopIfCorrupt(err) }

// stopIfCorrupt implements StopIfCorrupt. The failure is recoverable: a corrupt state is never
// written to a snapshot, so a restart rebuilds the correct state.
func (m *machine) stopIfCorrupt(err error) error {
	if errors.Is(err, fsm.ErrCorrupt) {
		m.fatal(fmt.Errorf("%w; restart the node to rebuild its state from disk, and test this machine's memory", err))
	}
	return err
}
