// Package pgserver runs private PostgreSQL servers for the benchmarks.
package pgserver

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
)

// Programs runs PostgreSQL's programs in one directory. Data directories are relative to it. No
// method takes a context, so that a cancelled benchmark still stops its servers.
type Programs struct {
	bin, dir string
	owner    *syscall.Credential // nil for the current user
}

// Find returns the directory of the newest installed version's programs.
func Find() (string, error) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/pg_ctl") // Glob fails only if the pattern is invalid.
	if len(found) == 0 {
		return "", errors.New("PostgreSQL is not in /usr/lib/postgresql; on Debian, run apt-get install postgresql")
	}
	return filepath.Dir(found[len(found)-1]), nil
}

// In prepares the directory dir. The server does not run as root, so root hands the directory to
// the postgres user.
func In(dir string) (*Programs, error) {
	bin, err := Find()
	p := &Programs{bin: bin, dir: dir}
	if err != nil || os.Getuid() != 0 {
		return p, err
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return p, err
	}
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	if err := errors.Join(uidErr, gidErr); err != nil {
		return p, err
	}
	p.owner = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return p, os.Chown(dir, uid, gid)
}

// Run runs a program to its end.
func (p *Programs) Run(program string, args ...string) error {
	cmd := exec.Command(filepath.Join(p.bin, program), args...)
	cmd.Dir, cmd.SysProcAttr = p.dir, &syscall.SysProcAttr{Credential: p.owner}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", program, args[0], err, out)
	}
	return nil
}

// Init creates a data directory.
func (p *Programs) Init(data string) error {
	return p.Run("initdb", "-D", data, "-A", "trust", "-U", "postgres", "--locale=C", "--no-sync")
}

// Start starts a server with the given options, and its socket in the directory.
func (p *Programs) Start(data, options string) error {
	return p.Run("pg_ctl", "start", "-s", "-w", "-D", data, "-l", data+".log", "-o", fmt.Sprintf("%s -k '%s'", options, p.dir))
}

// PID returns the ID of a running server's main process.
func (p *Programs) PID(data string) (pid int, err error) {
	content, err := os.ReadFile(filepath.Join(p.dir, data, "postmaster.pid"))
	if err == nil {
		_, err = fmt.Sscan(string(content), &pid)
	}
	return pid, err
}

// Stop ends a server at once, if it is running.
func (p *Programs) Stop(data string) error {
	if p.Run("pg_ctl", "status", "-s", "-D", data) != nil {
		return nil
	}
	return p.Run("pg_ctl", "stop", "-s", "-w", "-D", data, "-m", "immediate")
}
