package sim

import "syscall"

// tmpfs returns a directory in which fsync is free, or "" if there is none with enough room.
func tmpfs() string {
	const dir, room, writable = "/dev/shm", 4 << 30, 2
	var fs syscall.Statfs_t
	if syscall.Statfs(dir, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < room || syscall.Access(dir, writable) != nil {
		return ""
	}
	return dir
}
