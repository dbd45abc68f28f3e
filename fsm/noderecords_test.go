package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/registry"
)

func TestNodeRecordsAreFoundAnywhereInAnEntry(t *testing.T) {
	a, b := Node{ID: "a", DirectoryID: ID{1}}, Node{ID: "b", DirectoryID: ID{2}}
	other := Item{Kind: ItemUnregistered, Command: []byte{byte(ItemNode), 0}}
	keepalives := []Keepalive{{Client: 6, Progress: registry.Progress{First: 1, Received: []registry.Range{{Low: 3, High: 6}}}}}
	for _, levelChange := range []uint64{0, FeatureLevel} {
		e := Entry{NewLevel: levelChange, Time: 300, Wall: 1 << 40, Keepalives: keepalives, Items: []Item{other}}
		require.Empty(t, NodeRecords(e.Encode(nil)))
		e.Items = append(e.Items, Item{Kind: ItemNode, Node: a}, other, Item{Kind: ItemNode, Node: b})
		encoded := e.Encode(nil)
		require.Equal(t, []Node{a, b}, NodeRecords(encoded))
		for n := range encoded {
			require.Empty(t, NodeRecords(encoded[:n]), "the state machine skips a truncated entry too")
		}
	}
}
