//go:build unix

package conformance

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func redelivery(key, body string) object {
	return object{"key": key, "body": body, "entity": key, "sequence": 1}
}

// testImportedSQLKeys imports keys with each SDK, and delivers them in every language. The tables must exist.
// The importers pass a key that contains a space as bytes.
func testImportedSQLKeys(t *testing.T, languages map[string]deliverer) {
	var messages []object
	var want []string
	for name, d := range languages {
		if name == "go" { // Its own tests cover its import.
			continue
		}
		odd, given, known := name+" \x00é🔑'%s?$1", name+"-given-é🔑", name+" known"
		keys := []string{odd, odd, known, name + "a", name + "A", name + "a "}
		for i := range 600 { // more than one batch
			keys = append(keys, fmt.Sprint(name, i))
		}
		result := fmt.Sprintf(`{"by":"%s é"}`, name)
		require.Equal(t, []string{result, "604 imported, 2 found", "1 imported, 606 found"}, d.deliver(t,
			redelivery(known, "first"), object{"import": keys}, object{"import": append(keys, given), "result": "old"}))
		messages = append(messages, redelivery(odd, ""), redelivery(odd, "other"), redelivery(name+"599", "any"),
			redelivery(given, "any"), redelivery(known, "first"), redelivery(known, "other"))
		want = append(want, "null", "null", "null", `"old"`, result, "CONFLICT")
	}
	for _, name := range slices.Sorted(maps.Keys(languages)) {
		t.Run(name, func(t *testing.T) { require.Equal(t, want, languages[name].deliver(t, messages...)) })
	}
}
