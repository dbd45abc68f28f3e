package httpapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var backupState = newDesc("continuous_backup_state",
	"1 for the state of the continuous backup: starting, current, broken or conflict. All are 0 without --backup-to.", "state")

func collectBackupState(ch chan<- prometheus.Metric, b *kvoncev1.ContinuousBackup) {
	for _, state := range []string{"starting", "current", "broken", "conflict"} {
		ch <- prometheus.MustNewConstMetric(backupState, prometheus.GaugeValue, flag(b.GetState() == state), state)
	}
}

// backupMetrics describes a continuous backup. All values are 0 if b is nil.
func backupMetrics(b *kvoncev1.ContinuousBackup) []metric {
	return []metric{
		gauge("continuous_backup_lag_seconds", float64(b.GetLagMs())/1000,
			"Age of the oldest write that this node does not know to be in the store; 0 if there is none."),
		gauge("continuous_backup_shipped_index", b.GetShippedIndex(), "Last log index that this node knows to be in the store."),
		gauge("continuous_backup_base_timestamp_seconds", b.GetBaseUnixMs()/1000, "Unix time of the newest base; 0 if there is none."),
		gauge("continuous_backup_failing", flag(b.GetError() != ""), "1 while this node's last attempt to use the store has failed."),
		counter("continuous_backup_failures", b.GetFailures(), "Failed attempts by this node to ship the log, take a base or prune."),
		counter("continuous_backup_uploaded_bytes", b.GetUploadedBytes(), "Bytes that this node has uploaded to the store."),
	}
}
