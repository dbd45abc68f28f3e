package sqlserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// CitusVariable names the directory of a PostgreSQL installation that includes Citus.
const CitusVariable = "KVONCE_TEST_CITUS"

// Citus is a coordinator with two workers. The name of each node is its directory.
type Citus struct {
	Coordinator *Server
	Workers     [2]*Server
}

// CheckCitus returns ErrNotInstalled if StartCitus would. It starts nothing.
func CheckCitus() error {
	if os.Getenv(CitusVariable) == "" {
		return fmt.Errorf("%w; set %s to an installation of PostgreSQL with Citus", ErrNotInstalled, CitusVariable)
	}
	return nil
}

// StartCitus starts the nodes, and joins their databases named "postgres". The settings apply to all.
func StartCitus(settings ...string) (*Citus, error) {
	if err := CheckCitus(); err != nil {
		return nil, err
	}
	c := new(Citus)
	if err := c.start(settings); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Citus) start(settings []string) (err error) {
	for _, node := range []**Server{&c.Coordinator, &c.Workers[0], &c.Workers[1]} {
		*node, err = startPostgres(filepath.Join(os.Getenv(CitusVariable), "bin", "postgres"), func(dir string) []string {
			return append([]string{"shared_preload_libraries=citus", "citus.enable_statistics_collection=off",
				"citus.local_hostname=" + dir, "citus.node_conninfo=sslmode=disable", "wal_level=logical"}, settings...)
		})
		if err != nil {
			return err
		}
		if err := (*node).RunScript("CREATE EXTENSION citus"); err != nil {
			return err
		}
	}
	return c.Coordinator.RunScript(fmt.Sprintf(`SELECT citus_set_coordinator_host('%s', 5432);
		SELECT citus_add_node('%s', 5432); SELECT citus_add_node('%s', 5432);`,
		c.Coordinator.Dir, c.Workers[0].Dir, c.Workers[1].Dir))
}

// RunScript runs statements on PostgreSQL through psql, and stops at the first error.
func (s *Server) RunScript(script string) error {
	return s.run(script, s.tool("psql"), "--no-psqlrc", "--set=ON_ERROR_STOP=1", s.PostgresDSN())
}

// Close kills the nodes and deletes their files.
func (c *Citus) Close() (err error) {
	for _, s := range append(c.Workers[:], c.Coordinator) {
		if s != nil {
			err = errors.Join(err, s.Close())
		}
	}
	return err
}
