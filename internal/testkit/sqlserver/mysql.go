package sqlserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

const (
	// MySQLVariable is the environment variable that selects the server of the MySQL dialect. With
	// the value "mysql", tests use MySQL 8.4 instead of MariaDB.
	MySQLVariable = "KVONCE_TEST_MYSQL_SERVER"
	// toolsVariable names the directory that contains the conda prefix "mysql".
	toolsVariable = "KVONCE_TEST_BROKERS"
)

// MySQLSelected reports whether MySQLVariable selects MySQL.
func MySQLSelected() bool { return os.Getenv(MySQLVariable) == "mysql" }

// StartSelected starts the server that MySQLVariable selects. A setting that only one of them knows
// needs the prefix "loose-".
func StartSelected(settings ...string) (*Server, error) {
	if !MySQLSelected() {
		return StartMariaDB(settings...)
	}
	s, err := StartMySQL(settings...)
	if errors.Is(err, ErrNotInstalled) { // Tests must not skip a server that was requested.
		return nil, errors.New(err.Error())
	}
	return s, err
}

// StartMySQL starts MySQL 8.4, with the user "root" and no password. It keeps MySQL's defaults, so it
// writes a binary log and calls fsync. The settings, such as "sync-binlog=0", override them.
func StartMySQL(settings ...string) (*Server, error) {
	tools := os.Getenv(toolsVariable)
	program := filepath.Join(tools, "mysql", "bin", "mysqld")
	if _, err := os.Stat(program); tools == "" || err != nil {
		return nil, fmt.Errorf("%w; install conda-forge's mysql-server in $%s/mysql", ErrNotInstalled, toolsVariable)
	}
	// The server runs as the caller, because another user may be unable to read the installation.
	s := &Server{ready: "ready for connections", crash: syscall.SIGKILL}
	return s.create(func() error {
		s.command = []string{program, "--no-defaults", "--datadir=" + s.data(), "--tmpdir=" + s.Dir,
			"--socket=" + s.Socket(), "--skip-networking", "--mysqlx=OFF", "--max-connections=400",
			"--innodb-use-native-aio=0"}
		if os.Getuid() == 0 {
			s.command = append(s.command, "--user=root")
		}
		for _, setting := range settings {
			s.command = append(s.command, "--"+setting)
		}
		return s.run("", append(s.command, "--initialize-insecure")...)
	})
}
