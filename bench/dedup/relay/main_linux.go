// Command relay forwards TCP connections, and delays both directions. Each argument has the form
// LISTEN=TARGET.
//
// Unlike netem, it needs neither privileges nor a kernel module. It is a process of its own, so that
// a busy client's goroutines do not lengthen the delay.
package main

import (
	"bytes"
	"flag"
	"log"
	"net"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

func main() {
	delay := flag.Duration("delay", 0, "delay of each direction")
	flag.Parse()
	runtime.GOMAXPROCS(1) // Waking more threads would take CPU time from the measured servers.
	for _, route := range flag.Args() {
		listen, target, _ := strings.Cut(route, "=")
		go func() { log.Fatal(serve(listen, target, *delay)) }()
	}
	select {}
}

func serve(listen, target string, delay time.Duration) error {
	listener, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		server, err := net.Dial("tcp", target)
		if err != nil {
			_ = client.Close() // The server is not running yet, and its peer will try again.
			continue
		}
		go send(server, receive(client, delay))
		go send(client, receive(server, delay))
	}
}

type chunk struct {
	data []byte
	due  time.Time
}

// receive keeps reading while earlier chunks wait, so that their delays overlap.
func receive(from net.Conn, delay time.Duration) <-chan chunk {
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 256<<10)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
		}
	}()
	return chunks
}

// send waits on a timerfd, because an idle Go program rounds its own timers up to a millisecond.
func send(to net.Conn, chunks <-chan chunk) {
	defer to.Close()
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK)
	check(err)
	timer := os.NewFile(uintptr(fd), "timer")
	defer timer.Close()
	var expirations [8]byte
	for c := range chunks {
		if wait := time.Until(c.due); wait > 0 {
			check(unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(wait))}, nil))
			_, err := timer.Read(expirations[:])
			check(err)
		}
		_, _ = to.Write(c.data) // After a failure, the other direction closes the source.
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
