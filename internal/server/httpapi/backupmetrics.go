package httpapi

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// alertingLagMs is the lag at which KvonceBackupBehind fires.
const alertingLagMs = 60_000

var backupState = newDesc("continuous_backup_state",
	"1 for the state of the continuous backup: starting, current, rekeying, unknown, broken or conflict. "+
		"All are 0 without --backup-to. With a lag of a minute, rekeying and unknown also set current.", "state")

func collectBackupState(ch chan<- prometheus.Metric, b *kvoncev1.ContinuousBackup) {
	// Deployed alert rules consider the lag only where current is 1.
	lags := (b.GetState() == "rekeying" || b.GetState() == "unknown") && b.GetLagMs() >= alertingLagMs
	for _, state := range []string{"starting", "current", "rekeying", "unknown", "broken", "conflict"} {
		set := b.GetState() == state || (state == "current" && lags)
		ch <- prometheus.MustNewConstMetric(backupState, prometheus.GaugeValue, flag(set), state)
	}
}

// backupMetrics describes a continuous backup. All values are 0 if b and a are nil.
func backupMetrics(b *kvoncev1.ContinuousBackup, a *kvoncev1.BackupAgreement) []metric {
	return []metric{
		gauge("continuous_backup_lag_seconds", float64(b.GetLagMs())/1000,
			"Age of the oldest write that this node does not know to be in the store; 0 if there is none."),
		gauge("continuous_backup_shipped_index", b.GetShippedIndex(), "Last log index that this node knows to be in the store."),
		gauge("continuous_backup_base_timestamp_seconds", b.GetBaseUnixMs()/1000, "Unix time of the newest base; 0 if there is none."),
		gauge("continuous_backup_oldest_timestamp_seconds", b.GetOldestUnixMs()/1000,
			"Unix time of the oldest restorable point; 0 if there is none."),
		gauge("continuous_backup_ended", flag(a.GetEnded()), "1 while no reachable member keeps a backup that was never turned off."),
		gauge("continuous_backup_settings_differ", flag(a.GetDifference() != ""),
			"1 while another member's location, recipients or retention differ from this node's."),
		gauge("continuous_backup_failing", flag(b.GetError() != ""), "1 while this node's last attempt to use the store has failed."),
		counter("continuous_backup_failures", b.GetFailures(), "Failed attempts by this node to ship the log, take a base or prune."),
		counter("continuous_backup_uploaded_bytes", b.GetUploadedBytes(), "Bytes that this node has uploaded to the store."),
	}
}
