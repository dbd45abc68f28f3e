// Package examplenode starts nodes for the runnable examples. They run in another process, because a
// user's "go mod tidy" resolves whatever the tests of a public package import.
package examplenode

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
	"sync"
)

// Server is the package of the program that runs the nodes.
const Server = "github.com/kvonce/kvonce/client/internal/examplenode/server"

// server is the running program. It exits with this process, which closes its input.
type server struct {
	requests  io.Writer
	addresses *bufio.Reader
}

var sharedServer = sync.OnceValue(func() server {
	cmd := exec.Command("go", "run", Server)
	cmd.Stderr = os.Stderr
	requests, err := cmd.StdinPipe()
	check(err)
	addresses, err := cmd.StdoutPipe()
	check(err)
	check(cmd.Start())
	return server{requests, bufio.NewReader(addresses)}
})

// Start returns the address of a new, empty one-node cluster. It is not safe for concurrent use.
func Start() (address string) {
	s := sharedServer()
	_, err := fmt.Fprintln(s.requests)
	check(err)
	line, err := s.addresses.ReadString('\n')
	check(err)
	return strings.TrimSpace(line)
}

func check(err error) {
	if err != nil {
		log.Fatal("cannot start a node for the example: ", err)
	}
}
