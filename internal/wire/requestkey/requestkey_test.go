package requestkey

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStoredKeysKeepTheirFormatAndAreRecognized(t *testing.T) {
	for want, key := range map[string]string{
		"request 3:ann,4:POST,9:/orders/7,3:k,1,": Current("ann", "POST", "/orders/7", "k,1"),
		"0:,6:DELETE,12:/orders/{id},3:k,1,":      Legacy("", "DELETE", "/orders/{id}", "k,1"),
	} {
		require.Equal(t, want, key)
		require.True(t, Matches(key), key)
		require.True(t, strings.HasSuffix(key, Suffix("k,1")), key)
		require.False(t, strings.HasSuffix(key, Suffix("1")), key)
	}
	for _, webhook := range []string{"evt_1", "key 3:ann,5:evt_1,"} {
		require.False(t, Matches(webhook), webhook)
	}
}

func TestRefusalsAreRecognizedByTheirStoredText(t *testing.T) {
	for text, want := range map[string]bool{
		"response not stored": true, "NotSent: status 429": true, "response not stored: status 500": false, "": false,
	} {
		require.Equal(t, want, IsRefusal(text), text)
	}
}
