package main

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestExitRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"port in use": func(t *testing.T, s *site) {
			h := s.founders(1)[0]
			occupant, err := net.Listen("tcp", h.client)
			require.NoError(t, err)
			h.start("")
			h.exits(1, "address already in use")
			require.NoError(t, occupant.Close())
			h.start("")
			s.works("put k v")
		},
		"invalid configuration": func(_ *testing.T, s *site) {
			h := s.founders(1)[0]
			h.start("--batch-bytes=1")
			h.exits(2, "--batch-bytes")
			h.start("--batch-bytes=1MiB")
			s.works("put k v")
		},
		"signals": func(t *testing.T, s *site) {
			h := s.cluster(1, "")[0]
			for _, c := range []struct {
				signal syscall.Signal
				code   int
				log    string
			}{{syscall.SIGTERM, 0, "msg=stopped"}, {syscall.SIGABRT, -1, "goroutine 1 "}, {syscall.SIGKILL, -1, ""}} {
				value := fmt.Sprint(int(c.signal))
				s.works("put k " + value)
				require.NoError(t, h.cmd.Process.Signal(c.signal))
				h.exits(c.code, c.log)
				h.start("")
				require.Equal(t, value, s.works("get k"))
			}
		},
		"wiped data directory": func(t *testing.T, s *site) {
			h := s.cluster(3, "")[2]
			s.works("put k v")
			h.wipe()
			h.start("")
			h.exits(10, "under a new id")
			h.replace("n4").responds(http.StatusOK, "v", http.MethodGet, "/v1/kv/k?consistency=serializable", "")
			s.works("status")
		},
	})
}

// loseArchive waits until the node's snapshot depends on its archive, and then deletes the archive.
func (h *host) loseArchive() {
	h.responds(http.StatusOK, "\nkvonce_archive_records 1\n", http.MethodGet, "/metrics", "")
	h.kvnode("admin snapshot --data-dir @" + h.id)
	h.kill()
	parts, err := filepath.Glob(h.path(h.id + "/raft/archive*"))
	require.NoError(h.t, err)
	for _, part := range parts {
		require.NoError(h.t, os.RemoveAll(part))
	}
	h.start("")
	h.exits(10, h.documented("the message archive is corrupt"))
}

func TestCorruptArchiveRemedies(t *testing.T) {
	process := func(h *host, status string) {
		h.responds(http.StatusOK, status, http.MethodPost, "/v1/inbox/process/payments/1", `{"result":"paid"}`)
	}
	testRemedies(t, map[string]func(*testing.T, *site){
		"replace the node": func(_ *testing.T, s *site) {
			h := s.cluster(3, "--archive-records=1")[2]
			process(h, "status")
			h.loseArchive()
			next := h.replace("n4")
			next.responds(http.StatusOK, "paid", http.MethodGet, "/v1/inbox/message/payments/1?consistency=serializable", "")
			process(next, `"duplicate"`)
		},
		"restore a backup": func(_ *testing.T, s *site) {
			h := s.cluster(1, "--archive-records=1")[0]
			process(h, "status")
			s.works("snapshot save @backup")
			h.loseArchive()
			h.wipe()
			s.kvnode("restore @backup --id n1 --data-dir @n1 --initial-cluster n1=" + h.raft)
			h.start("")
			s.works("inbox resume --all")
			process(h, `"duplicate"`)
		},
	})
}

// corruptLog ends the log of a stopped node at the last entry that contains the old text, and
// replaces that text with one of the same length. The node then applies a different write than
// its peers, as it would after a memory error.
func (h *host) corruptLog(old, text string) {
	dir, err := datadir.Open(h.path(h.id), "", "")
	require.NoError(h.t, err)
	stores, err := dir.OpenStores("", slog.New(slog.DiscardHandler), func(err error) { h.t.Error(err) })
	require.NoError(h.t, err)
	last, err := stores.Logs.LastIndex()
	require.NoError(h.t, err)
	var entry raft.Log
	for i := last; !bytes.Contains(entry.Data, []byte(old)); i-- {
		require.NoError(h.t, stores.Logs.GetLog(i, &entry))
	}
	entry.Data = bytes.ReplaceAll(entry.Data, []byte(old), []byte(text))
	require.NoError(h.t, stores.Logs.DeleteRange(entry.Index, last))
	require.NoError(h.t, errors.Join(stores.Logs.StoreLog(&entry), dir.CloseStores(), dir.Close()))
}

func TestDigestAlarmRemedy(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){"three different states": testDigestAlarm})
}

func testDigestAlarm(t *testing.T, s *site) {
	hosts := s.cluster(3, "--trailing-entries=0")
	const local = "/v1/kv/k?consistency=serializable"
	s.works("put k value-of-??")
	for _, h := range hosts {
		h.responds(http.StatusOK, "value-of-??", http.MethodGet, local, "")
	}
	for _, h := range hosts {
		h.kill()
	}
	for _, h := range hosts {
		h.corruptLog("value-of-??", "value-of-"+h.id)
	}
	for _, h := range hosts {
		h.flags += " " + strings.Join(clustertest.Steady(), " ") // The trusted node must stay the leader.
		h.start("")
	}
	for _, h := range hosts {
		h.responds(http.StatusOK, "\nkvonce_digest_alarm 1\n", http.MethodGet, "/metrics", "")
	}
	require.Contains(t, hosts[0].log.String()+hosts[1].log.String()+hosts[2].log.String(),
		s.documented("ALARM: the voters' state digests differ and no majority agrees"))
	trusted := hosts[0]
	require.Contains(t, s.try("snapshot save @backup").stderr, "digest alarm")
	s.works("snapshot save @backup --consistency serializable --endpoints " + trusted.client)

	digests := map[string]bool{}
	for _, h := range hosts {
		digests[regexp.MustCompile(`digest +\w+`).FindString(s.kvnode("admin state --data-dir @"+h.id))] = true
	}
	require.Len(t, digests, 3)
	s.kvnode("admin snapshot --data-dir @n1") // Compact the log, so that new members need a snapshot.
	s.works("member transfer-leader --to n1")
	s.kvnode("admin clear-alarm --data-dir @n1")
	for _, h := range []*host{trusted, hosts[1].replace("n4"), hosts[2].replace("n5")} {
		h.responds(http.StatusOK, "value-of-n1", http.MethodGet, local, "")
	}
	s.works("put other v")
	s.eventually(func(t *assert.CollectT) {
		r := s.try("status --json")
		require.Equal(t, exitOK, r.code, r.stderr)
		require.NotContains(t, r.stdout, `"digest_alarm":true`)
	})
	s.works("snapshot save @after")
}
