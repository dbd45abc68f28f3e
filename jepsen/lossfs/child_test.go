//go:build linux

package lossfs_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/kvonce/kvonce/jepsen/lossfs"
)

// A child is a subprocess that holds a file open in one of the modes below. It reads one command
// per line and responds with one line.
type child struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Reader
}

// The modes of a child process. Depending on the mode, the child opens its path as a bbolt database
// (with or without syncs), maps it into memory, mounts a file system on it, or opens it as Raft's
// stable store.
const (
	database       = "database"
	databaseNoSync = "database without syncs"
	mapping        = "mapping"
	server         = "server"
	raftStore      = "raft store"
)

// open starts a child process that opens path in the given mode.
func open(t *testing.T, path, mode string) *child {
	t.Helper()
	d := &child{t: t, cmd: exec.Command(os.Args[0], mode)}
	d.cmd.Env = append(os.Environ(), childEnv+"="+path, "GOMAXPROCS=1")
	d.cmd.Stderr = t.Output()
	in, err := d.cmd.StdinPipe()
	require.NoError(t, err)
	out, err := d.cmd.StdoutPipe()
	require.NoError(t, err)
	d.in, d.out = in, bufio.NewReader(out)
	require.NoError(t, d.cmd.Start())
	t.Cleanup(d.kill)
	require.Equal(t, isOpen, d.readLine())
	return d
}

// kill sends SIGKILL to the child and waits for it to exit.
func (d *child) kill() {
	if d.cmd.ProcessState == nil {
		require.NoError(d.t, d.cmd.Process.Kill())
		require.Error(d.t, d.cmd.Wait(), "it was killed")
	}
}

func (d *child) readLine() string {
	d.t.Helper()
	line, err := d.out.ReadString('\n')
	require.NoError(d.t, err)
	return strings.TrimSuffix(line, "\n")
}

func (d *child) do(words ...string) string {
	d.t.Helper()
	_, err := fmt.Fprintln(d.in, strings.Join(words, " "))
	require.NoError(d.t, err)
	return d.readLine()
}

// isOpen is the line that a child prints once it has opened its file.
const isOpen = "open"

// serve is the main function of a child process. It returns the exit code.
func serve(path, mode string) int {
	openers := map[string]func(path, mode string) (func([]string) string, error){
		database: openDatabase, databaseNoSync: openDatabase, mapping: openMapping, server: openServer,
		raftStore: openRaftStore,
	}
	do, err := openers[mode](path, mode)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	fmt.Println(isOpen)
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		fmt.Println(do(strings.Fields(in.Text())))
	}
	return 0
}

func openDatabase(path, mode string) (func([]string) string, error) {
	noSync := mode == databaseNoSync
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: noSync, NoGrowSync: noSync})
	return func(words []string) string { return transact(db, words) }, err
}

var bucket = []byte("bucket")

// transact executes "put KEY VALUE" or "get KEY" in a transaction.
func transact(db *bolt.DB, words []string) (response string) {
	err := db.Update(func(tx *bolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(bucket)
		if err != nil {
			return err
		}
		if words[0] == "get" {
			response = string(b.Get([]byte(words[1])))
			return errRead
		}
		response = "ok"
		return b.Put([]byte(words[1]), []byte(words[2]))
	})
	if err != nil && !errors.Is(err, errRead) {
		return err.Error()
	}
	return response
}

// errRead is returned to roll back a read-only transaction.
var errRead = errors.New("read")

// openMapping maps the first 8 bytes of a file into memory. The command "look" returns those bytes,
// and "write TEXT" writes to the file and returns the error.
func openMapping(path, _ string) (func([]string) string, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	mapped, err := unix.Mmap(int(f.Fd()), 0, 8, unix.PROT_READ, unix.MAP_SHARED)
	return func(words []string) string {
		if words[0] == "look" {
			return string(mapped)
		}
		_, err := f.WriteAt([]byte(words[1]), 0)
		return fmt.Sprint(err)
	}, err
}

// openServer mounts and serves a file system at path, backed by a sibling directory. The command
// "run" starts a subprocess while a file on the mount is open, and returns the subprocess's output.
// The command "unmount" returns the error from Unmount.
func openServer(path, _ string) (func([]string) string, error) {
	v, err := lossfs.Mount(path+".backing", path)
	return func(words []string) string {
		if words[0] == "unmount" {
			return fmt.Sprint(v.Unmount())
		}
		f, err := os.Create(path + "/a")
		if err != nil {
			return err.Error()
		}
		out, err := exec.Command("echo", "hello").Output()
		return strings.TrimSpace(string(out)) + fmt.Sprint(errors.Join(err, f.Close()))
	}, err
}
