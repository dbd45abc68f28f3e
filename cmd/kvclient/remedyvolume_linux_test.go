package main

import (
	"fmt"
	"os"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVolumeRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"not mounted": func(_ *testing.T, s *site) {
			h := s.cluster(3, "")[2]
			h.kill()
			s.shell("mv n3 volume")
			h.start("")
			h.exits(10, s.documented("check that its volume is mounted"))
			s.shell("rm -r n3 && mv volume n3")
			h.start("")
			s.works("status")
		},
		"no inodes": func(t *testing.T, s *site) {
			runtime.LockOSThread() // never unlocked, so that no other goroutine runs in the namespace
			if err := syscall.Unshare(syscall.CLONE_NEWNS); err != nil {
				t.Skipf("a small volume needs the permission to mount: %v", err)
			}
			require.NoError(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
			s.shell("mkdir n1")
			require.NoError(t, syscall.Mount("small", s.path("n1"), "tmpfs", 0, "size=1g,nr_inodes=2000"))
			defer func() { require.NoError(t, syscall.Unmount(s.path("n1"), syscall.MNT_DETACH)) }()
			h := s.cluster(1, "")[0]
			fill := func() {
				for i := range 2000 {
					_ = os.WriteFile(s.path(fmt.Sprint("n1/other", i)), nil, 0o600) // the last ones fail
				}
			}
			fill()
			h.kill()
			h.start("")
			h.exits(11, "no space left on device")
			s.shell("rm n1/other*")
			h.start("")
			require.NotContains(t, s.works("status"), "inodes")
			fill()
			h.logs("disk_inodes")
		},
	})
}
