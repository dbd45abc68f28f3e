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
