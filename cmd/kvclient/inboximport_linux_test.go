package main

import (
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/inboxfile"
	"github.com/kvonce/kvonce/internal/cli/watchdog"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

func TestInboxImportNamesAnUnreachableEndpoint(t *testing.T) {
	t.Parallel()
	s := &site{t: t, endpoints: []string{freeport.Address(freeport.Block(t))}}
	s.eventually(func(t *assert.CollectT) {
		require.Contains(t, s.try("inbox import payments - --timeout 300ms").stderr, s.endpoints[0])
	})
}

func TestLongTransferShowsProgressAndOutlastsItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		a := &app{stderr: &stderr, watchdog: watchdog.New(t.Context(), 4*time.Second)}
		defer a.watchdog.End()
		report := a.transferProgress(4 * time.Second)
		for _, p := range []inboxfile.Progress{{Phase: inboxfile.Checking, Done: 1}, {Phase: inboxfile.Checking, Done: 2},
			{Phase: inboxfile.Importing, Done: 1, Total: 2}, {Phase: inboxfile.Importing, Done: 2, Total: 2}} {
			time.Sleep(3 * time.Second)
			report(p)
		}
		require.NoError(t, a.watchdog.Err())
		require.Equal(t, "kvclient: checking: 2 items\nkvclient: importing: 2 of 2 items\n", stderr.String())
	})
}

func TestImportedRecordsLast(t *testing.T) {
	testRemedies(t, map[string]func(*testing.T, *site){
		"through sealing, a member replacement and a restore": func(t *testing.T, s *site) {
			hosts := s.cluster(3, "--archive-records=100")
			s.shell("seq -f 'order-%g' 9000 >keys")
			s.works("inbox import payments @keys")
			s.eventually(func(t *assert.CollectT) {
				seals, _ := filepath.Glob(s.path("n2/raft/archive.*/seal"))
				require.NotEmpty(t, seals)
			})
			s.works("inbox export payments --file @before")

			h := hosts[0].replace("n4")
			s.works("snapshot save @backup --endpoints " + h.client)
			for _, old := range append(hosts, h) {
				old.wipe()
			}
			h.flags, s.endpoints = "--initial-cluster=n4="+h.raft, []string{h.client}
			s.kvnode("restore @backup --pause-consumers=false --id=n4 --data-dir=@n4 " + h.flags)
			h.start("")
			require.Equal(t, "0 to import, 9000 found, 0 rejected\n", s.works("inbox import payments @keys --dry-run"))
			s.shell("kvclient inbox export payments | cmp - before && kvclient once payments order-1 -- false")
		},
		"and are audited": func(t *testing.T, s *site) {
			s.cluster(1, "--audit-log=@audit")
			s.shell(`printf 'n;id\r\n1;p:a1\r\n2;p:a2\r\n' >keys.csv`)
			const load = "inbox import payments @keys.csv --column id --trim-prefix p: --timeout 1m"
			s.works(load + " --dry-run")
			s.works("inbox stop payments a2")
			r := s.try(load)
			require.Equal(t, exitRejected, r.code, r.stderr)
			require.Equal(t, "a2\tstopped\tline 3\n1 imported, 0 found, 1 rejected\n", r.stdout)
			s.shell("kvclient inbox export payments | kvclient inbox import billing - --json | grep '\"imported\":2'")
			s.shell("kvclient inbox export payments | kvclient inbox import other - --json --dry-run | grep 'warnings.*history of.*is new'")
			s.awaitFile("audit", `(?s)inbox import[^\n]*payments[^\n]*imported=1.*inbox export[^\n]*items=2`)
			require.Equal(t, exitNotFound, s.try("inbox export typo --file @missing --timeout 1m").code)
			require.NoFileExists(t, s.path("missing"))
		},
		"and so are denied attempts": func(t *testing.T, s *site) {
			s.cluster(1, "--audit-log=@audit")
			s.shell("echo a1 >keys")
			s.works("auth enable --save-token @root.token")
			s.works("user set worker", rootTokenEnv)
			s.works("token create worker --save-token @worker", rootTokenEnv)
			for _, command := range []string{"inbox import payments @keys", "inbox export payments"} {
				require.Contains(t, s.try(command, "KVCLIENT_TOKEN_FILE=@worker").stderr, "NOT_ALLOWED")
			}
			s.awaitFile("audit", `(?s)worker[^\n]*inbox import[^\n]*NOT_ALLOWED.*worker[^\n]*inbox export[^\n]*NOT_ALLOWED`)
		},
	})
}
