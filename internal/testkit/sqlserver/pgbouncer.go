package sqlserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

const pgBouncerConfig = `[databases]
postgres = host=%s port=5432 user=postgres
[pgbouncer]
unix_socket_dir = %s
listen_port = 5432
auth_type = any
pool_mode = transaction
default_pool_size = 8
server_round_robin = 1
server_login_retry = 1
`

// StartPgBouncer starts PgBouncer in transaction mode in front of a PostgreSQL server. Connect to it
// with its PostgresDSN.
func StartPgBouncer(postgres *Server) (*Server, error) {
	program, err := find("/usr/sbin/pgbouncer", "pgbouncer")
	if err != nil {
		return nil, err
	}
	s := &Server{user: "postgres", ready: "process up", crash: syscall.SIGKILL}
	return s.create(func() error {
		config := filepath.Join(s.Dir, "pgbouncer.ini")
		s.command = []string{program, config}
		text := fmt.Appendf(nil, pgBouncerConfig, postgres.Dir, s.Dir)
		return errors.Join(os.WriteFile(config, text, 0o600), os.Chmod(config, 0o644)) // whatever the umask is
	})
}
