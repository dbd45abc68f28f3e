package sqlserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// IgnoreVariable is an environment variable. If it is set, Debian's servers count as not installed.
const IgnoreVariable = "KVONCE_TEST_NO_SQL_SERVERS"

// ErrNotInstalled means that the server's programs are missing.
var ErrNotInstalled = errors.New("the database server is not installed")

// CheckPostgres returns ErrNotInstalled if StartPostgres would. It starts nothing.
func CheckPostgres() error {
	_, err := findPostgres()
	return err
}

// CheckSelected returns ErrNotInstalled if StartSelected would. It starts nothing.
func CheckSelected() (err error) {
	if !MySQLSelected() {
		_, err = findMariaDB()
	}
	return err
}

func findPostgres() (string, error) { return find("/usr/lib/postgresql/*/bin/postgres", "postgresql") }

func findMariaDB() (string, error) { return find("/usr/sbin/mariadbd", "mariadb-server-core") }

// find returns the first program that matches the pattern.
func find(pattern, debianPackage string) (string, error) {
	if os.Getenv(IgnoreVariable) != "" {
		return "", fmt.Errorf("%w, or is ignored because %s is set", ErrNotInstalled, IgnoreVariable)
	}
	found, _ := filepath.Glob(pattern) // The patterns are valid.
	if len(found) == 0 {
		return "", fmt.Errorf("%w; on Debian, run apt-get install %s", ErrNotInstalled, debianPackage)
	}
	return found[0], nil
}
