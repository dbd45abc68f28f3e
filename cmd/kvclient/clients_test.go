package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestDefaultNamesDoNotChangeWhatANameSelects(t *testing.T) {
	for name, selectedBy := range map[string]string{
		"shop": "shop", "shop (locks)": "", "shop@web-1:7": "", "locks": "locks", "shop@web-1:7(locks)": "locks",
	} {
		for _, f := range []clientFilter{{name: "shop"}, {name: "locks"}} {
			require.Equal(t, f.name == selectedBy, f.matches(&kvoncev1.ClientInfo{Name: name}), "%s by %s", name, f.name)
		}
	}
}

func TestCommandNameSelectsItsClientsOnEveryHost(t *testing.T) {
	holder := &kvoncev1.ClientInfo{Name: "kvclient lock@web-1[7] (locks)"}
	for name, selects := range map[string]bool{
		holder.Name: true, "kvclient lock (locks)": true, "kvclient lock@web-2[7] (locks)": false, "kvclient": false,
	} {
		require.Equal(t, selects, (&clientFilter{name: name}).matches(holder), name)
	}
}
