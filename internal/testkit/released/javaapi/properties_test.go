package main

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestPropertiesCanOnlyBeAdded(t *testing.T) {
	const property = `{"name": "kvonce.attempts", "type": "Integer", "defaultValue": 20}`
	build := func(properties string) fstest.MapFS {
		return fstest.MapFS{metadataFile: {Data: []byte(`{"properties": [` + properties + `]}`)}}
	}
	require.NoError(t, compareProperties(build(property), build(`{"name": "kvonce.added"}, `+property)))
	for from, to := range map[string]string{"attempts": "tries", "Integer": "Short", "20": "3"} {
		changed := build(strings.Replace(property, from, to, 1))
		require.ErrorContains(t, compareProperties(build(property), changed), "kvonce.attempts", from)
	}
	require.ErrorContains(t, compareProperties(build(""), build(property)), "lists no properties")
}
