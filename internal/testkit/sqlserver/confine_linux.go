package sqlserver

import (
	"errors"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"syscall"
)

// confine ends the program if the test binary exits without closing the server. Most servers do not
// run as root, so a root caller hands the directory and the program to another user.
func (s *Server) confine(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: s.crash}
	if os.Getuid() != 0 || s.user == "" {
		return nil
	}
	u, err := user.Lookup(s.user)
	if err != nil {
		return err
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return errors.Join(uidErr, gidErr, os.Chown(s.Dir, uid, gid))
}
