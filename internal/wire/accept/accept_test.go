package accept

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPreferredMediaTypeIsSelected(t *testing.T) {
	const raw, json = "application/octet-stream", "application/json"
	for header, want := range map[string]string{
		"":                                     "",
		"*/*":                                  raw,
		"application/*":                        raw,
		json:                                   json,
		"Application/JSON":                     json,
		"application/json; charset=utf-8":      json,
		"*/*, application/json;q=0.1":          raw,
		"*/*, application/json; Q=0.1":         raw,
		"*/*;q=0.1, application/json;q=0.2":    json,
		"application/json, text/plain, */*":    json,
		"text/html, */*;q=0.8":                 raw,
		"application/json, " + raw:             json,
		raw + ", application/json":             raw,
		"application/json;q=0, */*":            raw,
		"application/octet-stream;q=0, */*":    json,
		"application/json;q=0":                 "",
		"text/html":                            "",
		"application/json;q=often":             json,
		"application/octet-stream;q=0.5, ;;,,": raw,
	} {
		require.Equal(t, want, Type([]string{header}, raw, json), header)
	}
	require.Equal(t, json, Type([]string{"text/html", json}, raw, json), "the header appears twice")
	require.Equal(t, "", Type(nil, raw, json))
}

func TestContentCodingFollowsAcceptEncodingHeader(t *testing.T) {
	for header, want := range map[string]bool{
		"": false, "gzip": true, "GZIP;q=0.5, br": true, "br": false, "*": true, "*, gzip;q=0": false, "gzip;q=0, *": false, "identity": false,
	} {
		require.Equal(t, want, Coding([]string{header}, "gzip"), header)
	}
	require.False(t, Coding(nil, "gzip"))
}
