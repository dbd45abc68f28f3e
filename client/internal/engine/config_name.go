package engine

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
)

const maxNameBytes = 256

// maxNamePart limits the program and the host, so that the rest of a default name always fits.
const maxNamePart = 100

var unsafeInName = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

// defaultName returns program@host:pid. With a journal it omits the process ID, because the next
// process may retry the registration, and only the same name yields the same client. If the name
// changes anyway, retryRegistration picks a new secret, and the unused client expires.
func (c *Config) defaultName() string {
	path, _ := os.Executable() // Both are empty after an error.
	host, _ := os.Hostname()
	_, program := filepath.Split(path)
	name := namePart(program) + "@" + namePart(host)
	if c.Journal != "" {
		return name
	}
	return name + ":" + strconv.Itoa(os.Getpid())
}

func namePart(s string) string {
	s = unsafeInName.ReplaceAllString(s, "_")
	return cmp.Or(s[:min(len(s), maxNamePart)], "unknown")
}

// lockClientName returns the name of the internal client that holds a client's locks.
func (c *Config) lockClientName() string {
	switch marked := c.Name + " (locks)"; {
	case !c.NameSet:
		return c.defaultName() + "(locks)" // A space would shift the columns of "kvclient clients".
	case c.Name == "":
		return "locks"
	case len(marked) <= maxNameBytes:
		return marked
	}
	return c.Name
}
