package httpapi

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/service"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestContinuousBackupAppearsInStatusAndMetrics(t *testing.T) {
	var backup *kvoncev1.ContinuousBackup
	n := service.New(service.Identity{ContinuousBackup: func() *kvoncev1.ContinuousBackup { return backup }}, nil)
	get := func(path string) string {
		status, body := httpGet(t, n, path)
		require.Equal(t, http.StatusOK, status, body)
		return body
	}
	require.NotContains(t, get("/v1/status"), "continuous_backup")
	require.NotRegexp(t, `(?m)^kvonce_continuous_backup\S+ [^0]`, get("/metrics"))

	backup = &kvoncev1.ContinuousBackup{Location: "/b", Encrypted: true, State: "broken", LagMs: 1500, ShippedIndex: 9,
		BaseIndex: 5, BaseUnixMs: 7000, Error: "denied", UploadedBytes: 3, Failures: 2, OldestUnixMs: 4000}
	require.Contains(t, get("/v1/status"), `"continuous_backup":{"base_index":5,"base_unix_ms":7000,"encrypted":true,`+
		`"error":"denied","failures":2,"lag_ms":1500,"location":"/b","oldest_unix_ms":4000,"shipped_index":9,"state":"broken",`+
		`"uploaded_bytes":3,"writing_base":false}`)
	metrics := get("/metrics")
	for _, line := range []string{`state{state="broken"} 1`, `state{state="current"} 0`, "lag_seconds 1.5", "shipped_index 9",
		"base_timestamp_seconds 7", "oldest_timestamp_seconds 4", "failing 1", "failures_total 2", "uploaded_bytes_total 3"} {
		require.Contains(t, metrics, "\nkvonce_continuous_backup_"+line+"\n")
	}

	for _, state := range []string{"unknown", "rekeying"} {
		backup = &kvoncev1.ContinuousBackup{State: state}
		require.Contains(t, get("/metrics"), `state{state="current"} 0`)
		backup.LagMs = 60_000
		require.Contains(t, get("/metrics"), `state{state="current"} 1`, "KvonceBackupBehind needs it")
	}
}
