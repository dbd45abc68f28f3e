// Package sqlserver runs Debian's PostgreSQL and MariaDB, and conda-forge's MySQL, on Unix sockets
// for tests. It imports no driver. By default Debian's servers do not call fsync, so their commits
// survive a killed server, but not a power cut.
package sqlserver

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const startTimeout = 2 * time.Minute

// Server is a database server with a temporary directory. Its methods are not safe for concurrent
// use.
type Server struct {
	Dir string // contains the socket

	user    string // the user that runs the programs if the caller is root, or "" for the caller
	command []string
	ready   string         // the line that the server logs when it accepts connections
	crash   syscall.Signal // ends all of the server's processes without a checkpoint
	process *os.Process
	exited  chan struct{}
}

// StartPostgres starts PostgreSQL. The settings, such as "fsync=on", override the defaults.
func StartPostgres(settings ...string) (*Server, error) {
	program, err := findPostgres()
	if err != nil {
		return nil, err
	}
	return startPostgres(program, func(string) []string { return settings })
}

// startPostgres passes the server's directory to settings.
func startPostgres(program string, settings func(dir string) []string) (*Server, error) {
	s := &Server{user: "postgres", ready: "ready to accept", crash: syscall.SIGQUIT}
	return s.create(func() error {
		s.command = []string{program, "-D", s.data(), "-k", s.Dir}
		defaults := []string{"listen_addresses=", "fsync=off", "max_connections=800"}
		for _, setting := range append(defaults, settings(s.Dir)...) {
			s.command = append(s.command, "-c", setting)
		}
		return s.run("", s.tool("initdb"),
			"-D", s.data(), "-A", "trust", "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync")
	})
}

// StartMariaDB starts MariaDB, with the user "root" and no password. The settings, such as
// "innodb-buffer-pool-size=1G", replace the defaults that trade durability and size for speed.
func StartMariaDB(settings ...string) (*Server, error) {
	program, err := findMariaDB()
	if err != nil {
		return nil, err
	}
	s := &Server{user: "nobody", ready: "ready for connections", crash: syscall.SIGKILL}
	return s.create(func() error {
		s.command = []string{program, "--no-defaults", "--datadir=" + s.data(), "--tmpdir=" + s.Dir,
			"--socket=" + s.Socket(), "--skip-networking", "--max-connections=400", "--innodb-use-native-aio=0"}
		if len(settings) == 0 {
			settings = []string{"innodb-flush-log-at-trx-commit=2", "innodb-flush-method=nosync", "debug-no-sync",
				"innodb-log-file-size=8M", "innodb-file-per-table=0"}
		}
		for _, setting := range settings {
			s.command = append(s.command, "--"+setting)
		}
		script, err := mariaDBSystemTables()
		if err != nil {
			return err
		}
		return errors.Join(s.run("", "mkdir", s.data()), s.run(script, append(s.command, "--bootstrap")...))
	})
}

// mariaDBSystemTables returns what mariadb-install-db would run to create the users. That script
// needs programs from the package that also installs a system service.
func mariaDBSystemTables() (string, error) {
	script := "CREATE DATABASE mysql;\nUSE mysql;\nSET @auth_root_socket = NULL, @skip_auth_anonymous = 1;\n"
	for _, part := range []string{"system_tables", "system_tables_data"} {
		found, _ := filepath.Glob("/usr/share/m*/m*_" + part + ".sql") // The names depend on the version.
		if len(found) == 0 {
			return "", fmt.Errorf("MariaDB's %s.sql is missing", part)
		}
		text, err := os.ReadFile(found[0])
		if err != nil {
			return "", err
		}
		script += string(text)
	}
	return script, nil
}

// PostgresDSN returns a connection string for PostgreSQL's superuser.
func (s *Server) PostgresDSN() string {
	return "host=" + s.Dir + " port=5432 sslmode=disable user=postgres dbname=postgres"
}

// Socket returns the path of MariaDB's or MySQL's socket.
func (s *Server) Socket() string { return filepath.Join(s.Dir, "socket") }

func (s *Server) data() string { return filepath.Join(s.Dir, "data") }

func (s *Server) create(initialize func() error) (_ *Server, err error) {
	if s.Dir, err = os.MkdirTemp("", "kvonce-sql-"); err != nil {
		return nil, err
	}
	if err = initialize(); err == nil {
		err = s.Start()
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) newCommand(args ...string) (*exec.Cmd, error) {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Env = s.Dir, []string{"PATH=/usr/bin:/bin"}
	return cmd, s.confine(cmd)
}

func (s *Server) run(input string, args ...string) error {
	cmd, err := s.newCommand(args...)
	if err != nil {
		return err
	}
	cmd.Stdin = strings.NewReader(input)
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", args[0], err, output)
	}
	return nil
}

// Start starts the server after Kill, and waits until it accepts connections.
func (s *Server) Start() error {
	log, err := os.Create(filepath.Join(s.Dir, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	cmd, err := s.newCommand(s.command...)
	if err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	s.process, s.exited = cmd.Process, exited
	go func() {
		_ = cmd.Wait() // An error is expected, because the server is stopped by a signal.
		close(exited)
	}()
	return s.awaitReady(log.Name())
}

func (s *Server) awaitReady(log string) error {
	for deadline, running := time.Now().Add(startTimeout), true; ; {
		output, err := os.ReadFile(log)
		if err != nil || bytes.Contains(output, []byte(s.ready)) {
			return err
		}
		if !running || time.Now().After(deadline) {
			return fmt.Errorf("%s did not start:\n%s", s.command[0], output)
		}
		select {
		case <-s.exited:
			running = false
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Kill ends the server at once, so that its next start runs crash recovery.
func (s *Server) Kill() {
	if s.process != nil {
		_ = s.process.Signal(s.crash) // The process may have exited already.
		<-s.exited
	}
}

// Backup copies the data directory of a killed server.
func (s *Server) Backup() error { return s.run("", "cp", "-a", s.data(), s.data()+".backup") }

// Restore replaces the data directory of a killed server with the backup.
func (s *Server) Restore() error {
	return errors.Join(os.RemoveAll(s.data()), os.Rename(s.data()+".backup", s.data()))
}

// Close kills the server and deletes its files.
func (s *Server) Close() error {
	s.Kill()
	return os.RemoveAll(s.Dir)
}
