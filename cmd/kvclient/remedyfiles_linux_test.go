package main

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLostFileRemedies(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"moved": func(t *testing.T, s *site) {
			h := s.cluster(1, "--log-store=boltdb")[0]
			s.shell("mv n1 moved")
			h.logs("the node has lost data files")
			s.shell("mv moved n1")
			s.works("status")
			s.works("put a 1")
		},
		"snapshots": func(_ *testing.T, s *site) {
			h := s.cluster(1, "")[0]
			s.kvnode("admin snapshot --data-dir @n1")
			s.works("put a saved")
			s.removeLive("n1/raft/snapshots/*")
			h.logs("the node has lost data files")
			s.kvnode("admin snapshot --data-dir @n1")
			s.works("status")
			s.works("put b 1")
		},
		"minority": func(t *testing.T, s *site) {
			h := s.cluster(3, "")[0]
			s.works("member transfer-leader --to n1")
			s.removeLive("n1/raft/wal")
			h.responds(http.StatusServiceUnavailable, "[-] files", "GET", "/readyz", "")
			h.responds(http.StatusOK, "kvonce_leader 0", "GET", "/metrics", "")
			s.works("put a 1")
			require.NotEqual(t, exitOK, s.try("status").code)
			h.replace("n4")
			s.works("status")
		},
		"all": func(t *testing.T, s *site) {
			hosts := s.cluster(3, "")
			s.works("put a saved")
			s.removeLive("n[123]")
			s.fails(exitUnavailable, "the cluster accepts no writes", "put b 1")
			require.NotEqual(t, exitOK, s.try("status").code)
			s.runPage(runbookPage, "files-lost")
			s.restoreRescued(hosts)
		},
		"moved during a segment rotation": func(t *testing.T, s *site) {
			hosts := s.cluster(3, "")
			h := hosts[0]
			s.works("put a saved")
			s.shell("mv n1 moved")
			s.eventually(func(t *assert.CollectT) {
				send(http.DefaultClient, "PUT", "http://"+hosts[1].http+"/v1/kv/large", strings.Repeat("x", 900<<10))
				require.Contains(t, h.log.String(), "stopped replicating")
			})
			s.works("put later 1 --endpoints " + hosts[1].client)
			s.eventually(func(t *assert.CollectT) {
				r := s.try("snapshot save @stale --consistency serializable --endpoints " + h.client)
				require.Contains(t, r.stderr, "this backup may lack acknowledged writes")
			})
			s.works("member transfer-leader --to n2")
			s.works("member transfer-leader --to n3")
			h.responds(http.StatusOK, "ok", "GET", "/livez", "")
			s.works("snapshot save @rescue.backup --consistency serializable --endpoints " + h.client)
			s.shell("mv moved n1")
			h.start("")
			s.works("status")
			s.restoreRescued(hosts)
		},
	})
}

// removeLive deletes directories of running nodes. It retries, because a removal fails if the node
// creates a file meanwhile.
func (s *site) removeLive(pattern string) {
	paths, err := filepath.Glob(s.path(pattern))
	require.NoError(s.t, err)
	require.NotEmpty(s.t, paths)
	for _, path := range paths {
		s.eventually(func(t *assert.CollectT) { require.NoError(t, os.RemoveAll(path)) })
	}
}

// restoreRescued replaces a cluster with one that is restored from rescue.backup.
func (s *site) restoreRescued(old []*host) {
	for _, h := range old {
		h.wipe()
	}
	h := s.founders(1)[0]
	s.kvnode("restore @rescue.backup --id=n1 --data-dir=@n1 " + h.flags)
	h.start("")
	require.Contains(s.t, s.works("get a"), "saved")
}
