package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

const (
	guide   = "docs/store/ledger.md"
	program = "wallet"
)

// TestMain runs the program if the test binary was started under its name.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == program {
		main()
		return
	}
	os.Exit(clustertest.Main(m))
}

func TestGuideShowsTheSourceAndOutput(t *testing.T) {
	doctest.Excerpts(t, guide, "examples/wallet/transfer.go", "examples/recipes/ledger.go")
	w := newWallet(t, 1)
	for _, marker := range []string{"wallet-transfers", "wallet-export"} {
		script := doctest.Blocks(t, guide, marker)[0].Text
		script = strings.NewReplacer("127.0.0.1:8080", w.address, "go run -C examples ./wallet", "./wallet").Replace(script)
		out, err := w.command("sh", "-ec", script).Output()
		require.NoError(t, err)
		require.Equal(t, doctest.Blocks(t, guide, marker+"-output")[0].Text, string(out))
	}
}

func TestRetryGetsTheFirstResultAfterARestart(t *testing.T) {
	w := newWallet(t, 1)
	deposit, payment := transfer{"deposit", bank, "a", 10}, transfer{"payment", "a", "b", 10}
	require.Equal(t, http.StatusPaymentRequired, w.post(payment))
	require.Equal(t, http.StatusOK, w.post(deposit))
	w.restart()
	require.Equal(t, http.StatusPaymentRequired, w.post(payment))
	require.Equal(t, http.StatusOK, w.post(deposit))
	require.Equal(t, http.StatusUnprocessableEntity, w.post(transfer{"deposit", bank, "a", 11}))
	require.Equal(t, []string{"deposit"}, w.historyIDs("a"))
}

func TestAppliedTransferCannotBeForgotten(t *testing.T) {
	w := newWallet(t, 1)
	deposit := transfer{"deposit", bank, "a", 10}
	require.Equal(t, http.StatusOK, w.post(deposit))
	w.kill()
	require.Error(t, w.command("./"+program, "forget", deposit.ID).Run())
	w.start()
	require.Equal(t, http.StatusOK, w.post(deposit))
	require.Equal(t, []string{deposit.ID}, w.historyIDs("a"))
}

func TestInvalidTransferKeepsItsIDFree(t *testing.T) {
	w := newWallet(t, 1)
	for _, invalid := range []transfer{{"", bank, "a", 1}, {"id", bank, "a/b", 1}, {"id", "a", "a", 1}, {"id", "a", bank, -1}} {
		require.Equal(t, http.StatusBadRequest, w.post(invalid), "%+v", invalid)
	}
	require.Equal(t, http.StatusOK, w.post(transfer{"id", bank, "a", 1}))
}

func TestExporterStopsAtAStrayKeyAndResumesWithoutIt(t *testing.T) {
	const stray = "history/a/summary"
	w := newWallet(t, 1)
	require.Equal(t, http.StatusOK, w.post(transfer{"first", bank, "a", 1}))
	w.commit(client.OpPut(stray, []byte(`{"id":"summary"}`)))
	require.Equal(t, http.StatusConflict, w.post(transfer{"blocked", bank, "a", 1}))
	require.Error(t, w.export("0s"))

	w.commit(client.OpDelete(stray))
	require.Equal(t, http.StatusOK, w.post(transfer{"second", bank, "a", 1}))
	require.NoError(t, w.export("1h"))
	require.Equal(t, []string{"first", "second"}, w.archivedIDs("entries", "a"))
	require.Equal(t, []string{"first", "second"}, w.historyIDs("a"))
}

// An ID runs again if a restore loses its transfer, or if the journal loses its label.
func TestArchiveKeepsEveryEntryOfAnIDAndCountsARepeatOnce(t *testing.T) {
	w := newWallet(t, 1)
	for _, amount := range []int64{1, 1, 2} {
		value, err := json.Marshal(entry{transfer{"id", bank, "a", amount}, time.Now()})
		require.NoError(t, err)
		w.commit(client.OpIncrement(balancePrefix+"a", amount), client.OpPutNext(historyPrefix("a"), value))
		require.NoError(t, w.export("0s"))
	}
	require.Empty(t, w.historyIDs("a"))
	require.Len(t, w.archivedIDs("entries", "a"), 3)
	require.Len(t, w.archivedIDs("transfers", "a"), 2)
}

func TestLedgerBalancesWhenTheServiceAndTheLeaderAreKilled(t *testing.T) {
	slow.Test(t)
	const callers, funds, requests = 8, 3 * entriesPerPage, 4 * entriesPerPage
	w := newWallet(t, 3)
	require.Equal(t, http.StatusOK, w.post(transfer{"deposit", bank, "a", funds}))

	var statuses [2][requests]int // Two callers send each request concurrently.
	var finished atomic.Int64
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for i := caller / 2; i < requests; i += callers / 2 {
				statuses[caller%2][i] = w.postUntilFinal(transfer{fmt.Sprint(i), "a", "b", 1})
				finished.Add(1)
			}
		})
	}
	killLeader := func() {
		_, err := w.cluster.KillLeader(t.Context())
		assert.NoError(t, err)
	}
	exportAll := func() { assert.NoError(t, w.export("0s")) }
	for i, fault := range []func(){w.restart, killLeader, w.restart, exportAll, w.restart} {
		w.await(func() bool { return finished.Load() > int64(i+1)*requests/4 })
		fault()
	}
	running.Wait()

	require.Equal(t, statuses[0], statuses[1])
	var accepted []string
	for i, status := range statuses[0] {
		if status == http.StatusOK {
			accepted = append(accepted, fmt.Sprint(i))
		} else {
			require.Equal(t, http.StatusPaymentRequired, status)
		}
	}
	require.Len(t, accepted, funds)
	exportAll()
	require.ElementsMatch(t, accepted, w.archivedIDs("entries", "b"))
	balance, err := w.client.Get(t.Context(), balancePrefix+"b")
	require.NoError(t, err)
	require.Equal(t, fmt.Sprint(funds), string(balance.Value))
}

func TestHistoryIsPagedInCommitOrder(t *testing.T) {
	w := newWallet(t, 1)
	var ids []string
	for i := range entriesPerPage + 1 {
		ids = append(ids, fmt.Sprint(i))
		require.Equal(t, http.StatusOK, w.post(transfer{ids[i], bank, "a", 1}))
	}
	require.Len(t, w.historyPage("a", ""), entriesPerPage)
	require.Equal(t, ids, w.historyIDs("a"))
}

// wallet is the running program, with a cluster of its own.
type wallet struct {
	t            *testing.T
	cluster      *localcluster.Cluster
	client       *client.Client
	dir, address string
	server       *exec.Cmd
}

func newWallet(t *testing.T, nodes int) *wallet {
	w := &wallet{t: t, dir: t.TempDir(), address: freeport.Address(freeport.Block(t) + 1)}
	w.cluster = clustertest.Start(t, localcluster.Config{Nodes: nodes})
	self, err := os.Executable()
	require.NoError(t, err)
	require.NoError(t, os.Symlink(self, filepath.Join(w.dir, program)))
	w.client, err = client.Open(t.Context(), client.WithEndpoints(w.cluster.Endpoints()...))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, w.client.Close(context.Background())) })
	w.start()
	t.Cleanup(w.kill)
	return w
}

func (w *wallet) command(name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(w.t.Context(), name, args...)
	cmd.Dir, cmd.Stderr = w.dir, w.t.Output()
	endpoints := strings.Join(w.cluster.Endpoints(), ",")
	cmd.Env = append(os.Environ(), "HOME="+w.dir, "LISTEN="+w.address, "KVONCE_ENDPOINTS="+endpoints)
	return cmd
}

func (w *wallet) start() {
	w.server = w.command("./"+program, "serve")
	require.NoError(w.t, w.server.Start())
	w.await(func() bool {
		conn, err := net.Dial("tcp", w.address)
		return err == nil && conn.Close() == nil
	})
}

func (w *wallet) kill() {
	_ = w.server.Process.Kill() // The end of the test may have killed it already.
	_ = w.server.Wait()
}

func (w *wallet) restart() {
	w.kill()
	w.start()
}

func (w *wallet) await(condition func() bool) {
	require.Eventually(w.t, condition, time.Minute, time.Millisecond)
}

func (w *wallet) export(keep string) error {
	return w.command("./"+program, "export", "-keep", keep).Run()
}

func (w *wallet) commit(ops ...client.Op) {
	_, err := w.client.Txn().Then(ops...).Commit(w.t.Context())
	require.NoError(w.t, err)
}

// post returns the status of the response to a transfer, or 503 if there was none.
func (w *wallet) post(t transfer) int {
	form := url.Values{"from": {t.From}, "to": {t.To}, "amount": {fmt.Sprint(t.Amount)}}
	request, err := http.NewRequest(http.MethodPost, "http://"+w.address+"/transfers", strings.NewReader(form.Encode()))
	assert.NoError(w.t, err)
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	request.Header.Set("Idempotency-Key", t.ID)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return http.StatusServiceUnavailable
	}
	defer response.Body.Close()
	return response.StatusCode
}

func (w *wallet) postUntilFinal(t transfer) int {
	for {
		status := w.post(t)
		if status != http.StatusServiceUnavailable || w.t.Context().Err() != nil {
			return status
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (w *wallet) historyPage(account, after string) (page []storedEntry) {
	response, err := http.Get("http://" + w.address + "/accounts/" + account + "/history?after=" + after)
	require.NoError(w.t, err)
	defer response.Body.Close()
	require.NoError(w.t, json.NewDecoder(response.Body).Decode(&page))
	return page
}

func (w *wallet) historyIDs(account string) (ids []string) {
	for page := w.historyPage(account, ""); len(page) > 0; page = w.historyPage(account, page[len(page)-1].Key) {
		for _, e := range page {
			ids = append(ids, e.ID)
		}
	}
	return ids
}

func (w *wallet) archivedIDs(table, account string) (ids []string) {
	a, err := openArchive(w.t.Context(), filepath.Join(w.dir, "wallet.db"))
	require.NoError(w.t, err)
	defer a.db.Close()
	rows, err := a.db.Query("SELECT id FROM "+table+" WHERE account = ? ORDER BY key", account)
	require.NoError(w.t, err)
	defer rows.Close()
	for rows.Next() {
		var id string
		require.NoError(w.t, rows.Scan(&id))
		ids = append(ids, id)
	}
	require.NoError(w.t, rows.Err())
	return ids
}
