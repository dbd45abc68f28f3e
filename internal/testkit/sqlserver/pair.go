package sqlserver

import (
	"errors"
	"os"
	"path/filepath"
)

// Pair is a PostgreSQL primary with a synchronous standby. Its methods are not safe for concurrent
// use.
type Pair struct {
	primary, standby *Server
}

// StartPair starts both servers.
func StartPair() (*Pair, error) {
	p := new(Pair)
	for _, s := range []**Server{&p.primary, &p.standby} {
		var err error
		if *s, err = StartPostgres("synchronous_standby_names=*"); err != nil {
			return nil, errors.Join(err, p.Close())
		}
	}
	if err := p.rebuildStandby(); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// PostgresDSN returns a connection string that leads to whichever server is the primary.
func (p *Pair) PostgresDSN() string {
	return "host=" + p.primary.Dir + "," + p.standby.Dir + " port=5432,5432 target_session_attrs=read-write" +
		" sslmode=disable user=postgres dbname=postgres"
}

// LoseStandby kills the standby, so that commits wait until the next call of FailOver.
func (p *Pair) LoseStandby() { p.standby.Kill() }

// RestartPrimary kills the primary and starts it again. It then shows the commits that were waiting.
func (p *Pair) RestartPrimary() error {
	p.primary.Kill()
	return p.primary.Start()
}

// FailOver kills the primary, promotes the standby, and makes the old primary a copy of it.
func (p *Pair) FailOver() error {
	p.primary.Kill()
	p.primary, p.standby = p.standby, p.primary
	select {
	case <-p.primary.exited:
		if err := p.primary.Start(); err != nil {
			return err
		}
	default:
	}
	if err := p.primary.run("", p.primary.tool("pg_ctl"), "promote", "--wait", "-D", p.primary.data()); err != nil {
		return err
	}
	return p.rebuildStandby()
}

func (p *Pair) rebuildStandby() error {
	s := p.standby
	s.Kill()
	if err := os.RemoveAll(s.data()); err != nil {
		return err
	}
	err := s.run("", s.tool("pg_basebackup"), "--dbname", p.primary.PostgresDSN(), "-D", s.data(),
		"--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest")
	if err != nil {
		return err
	}
	return s.Start()
}

// tool returns the path of a program that is installed next to the server.
func (s *Server) tool(name string) string { return filepath.Join(filepath.Dir(s.command[0]), name) }

// Close kills both servers and deletes their files.
func (p *Pair) Close() (err error) {
	for _, s := range []*Server{p.primary, p.standby} {
		if s != nil {
			err = errors.Join(err, s.Close())
		}
	}
	return err
}
