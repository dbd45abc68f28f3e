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

// A child is a process that has a file open as its argument says. It answers a line with a line.
type child struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Reader
}

// What a child does with its file: it is a bbolt database, with syncs or without, or it is mapped into memory, or it
// is a folder that the child mounts a file system on.
const (
	database       = "database"
	databaseNoSync = "database without syncs"
	mapping        = "mapping"
	server         = "server"
	raftStore      = "raft store"
)

// open starts a child.
func open(t *testing.T, path, what string) *child {
	t.Helper()
	d := &child{t: t, cmd: exec.Command(os.Args[0], what)}
	d.cmd.Env = append(os.Environ(), childEnv+"="+path, "GOMAXPROCS=1")
	d.cmd.Stderr = t.Output()
	in, err := d.cmd.StdinPipe()
	require.NoError(t, err)
	out, err := d.cmd.StdoutPipe()
	require.NoError(t, err)
	d.in, d.out = in, bufio.NewReader(out)
	require.NoError(t, d.cmd.Start())
	t.Cleanup(d.kill)
	require.Equal(t, isOpen, d.answer())
	return d
}

// kill ends the process (SIGKILL) and waits for that.
func (d *child) kill() {
	if d.cmd.ProcessState == nil {
		require.NoError(d.t, d.cmd.Process.Kill())
		require.Error(d.t, d.cmd.Wait(), "it was killed")
	}
}

func (d *child) answer() string {
	d.t.Helper()
	line, err := d.out.ReadString('\n')
	require.NoError(d.t, err)
	return strings.TrimSuffix(line, "\n")
}

func (d *child) do(words ...string) string {
	d.t.Helper()
	_, err := fmt.Fprintln(d.in, strings.Join(words, " "))
	require.NoError(d.t, err)
	return d.answer()
}

// isOpen is the first line of a child.
const isOpen = "open"

// serve is the child; it returns an exit code.
func serve(path, what string) int {
	openers := map[string]func(path, what string) (func([]string) string, error){
		database: openDatabase, databaseNoSync: openDatabase, mapping: openMapping, server: openServer,
		raftStore: openRaftStore,
	}
	do, err := openers[what](path, what)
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

func openDatabase(path, what string) (func([]string) string, error) {
	noSync := what == databaseNoSync
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: noSync, NoGrowSync: noSync})
	return func(words []string) string { return transact(db, words) }, err
}

var bucket = []byte("bucket")

// transact does "put KEY VALUE" or "get KEY" in a transaction.
func transact(db *bolt.DB, words []string) (answer string) {
	err := db.Update(func(tx *bolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(bucket)
		if err != nil {
			return err
		}
		if words[0] == "get" {
			answer = string(b.Get([]byte(words[1])))
			return errRead
		}
		answer = "ok"
		return b.Put([]byte(words[1]), []byte(words[2]))
	})
	if err != nil && !errors.Is(err, errRead) {
		return err.Error()
	}
	return answer
}

// errRead rolls a transaction back that has only read.
var errRead = errors.New("read")

// openMapping maps the first 8 bytes of a file. They are the answer to "look"; to "write TEXT" it is the error.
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

// openServer serves a file system of its own, with the backing next to it. The answer to "run" is what a process that
// inherits an open file of it prints; to "unmount" it is the error.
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
