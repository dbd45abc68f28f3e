package httpapi

import "github.com/kvonce/kvonce/internal/server/service"

func storageMetrics(s *service.Stats) []metric {
	return []metric{
		gauge("archive_records", s.Archive.Records, "Retained records that this node has moved to its archive on disk."),
		gauge("archive_backlog_records", s.Archive.Backlog, "Finished records that this node has not archived yet."),
		gauge("archive_disk_bytes", s.Archive.DiskBytes, "Disk space used by this node's archive."),
		gauge("archive_oldest_pin_seconds", s.Archive.OldestPin.Seconds(),
			"Age of the oldest backup, transfer, scrub or read that keeps expired records in the archive; 0 if none."),
		gauge("archive_last_scrub_timestamp_seconds", max(s.Archive.Verified.Unix(), 0),
			"Unix time when this process last verified its whole archive; 0 if never."),
		gauge("disk_free_bytes", s.Disk.Free, "Free space on the data directory's file system."),
		gauge("disk_total_bytes", s.Disk.Total, "Size of the data directory's file system; 0 if unknown."),
		gauge("disk_free_inodes", s.Disk.FreeInodes, "Files that can still be created on the data directory's file system."),
		gauge("disk_total_inodes", s.Disk.TotalInodes, "Inodes of the data directory's file system; 0 if unlimited or unknown."),
		gauge("disk_reserve_bytes", s.Disk.Reserve, "Free space that this node needs for its log, snapshots and archive compaction."),
		gauge("disk_minimum_bytes", s.Disk.Minimum, "Free space below which this node's disk counts as full."),
		gauge("disk_full", flag(s.Disk.Full), "1 while this node's disk counts as full."),
		gauge("cluster_disk_full", flag(s.ClusterDiskFull), "1 while the cluster rejects new data, because too few voters have free space."),
		gauge("disk_slow", flag(s.DiskSlow), "1 while this node's disk counts as slow."),
		gauge("files_lost", flag(s.FilesLost), "1 while a data file of this node is missing or replaced."),
		gauge("cluster_files_lost", flag(s.ClusterFilesLost), "1 while the cluster rejects writes, because too few voters have their data files."),
	}
}
