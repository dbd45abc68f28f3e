package transfers

import (
	"database/sql"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/sqlinboxtest/relayprocess"
	"github.com/kvonce/kvonce/client/sqloutbox"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

var (
	languagePattern = flag.String("languages", "", "a regular expression that selects the failover test's languages")
	faultPattern    = flag.String("faults", "", "a regular expression that selects the failover test's faults")
	stallAfter      = flag.Duration("stall-after", patience, "how long the failover test waits for progress")
)

// fault takes a node out of service.
type fault struct {
	name   string
	inject func() (repair func())
	// unnoticedBy lists the languages that, according to the manual, wait for the repair.
	unnoticedBy []string
}

// failover takes the pipelines of all languages through each fault together.
type failover struct {
	t         *testing.T
	languages []language
	pipelines []*pipeline // without those that have stalled on a healthy cluster
	// awaitResumed waits until a pipeline works, although a node is out of service.
	awaitResumed func(*pipeline) error
}

func newFailover(t *testing.T, languages ...language) *failover {
	slow.FullOnly(t)
	f := &failover{t: t, awaitResumed: (*pipeline).awaitProgress}
	for _, l := range languages {
		if regexp.MustCompile(*languagePattern).MatchString(l.name) {
			l.command(t) // It skips the test if the language is not installed.
			f.languages = append(f.languages, l)
		}
	}
	require.NotEmpty(t, f.languages, "-languages matches nothing")
	return f
}

// queues lists the queues or topics of the selected languages.
func (f *failover) queues() (names []string) {
	for _, l := range f.languages {
		names = append(names, l.name)
	}
	return names
}

func (f *failover) start(brokerName string, addresses []string) {
	address := relayprocess.Address{Dialect: sqloutbox.Postgres, Port: freeport.Block(f.t) + 1, Name: "postgres"}
	server, err := address.StartServer()
	own(f.t, server, err)
	db, err := sql.Open(address.DataSource())
	own(f.t, db, err)
	for _, l := range f.languages {
		_, err := db.Exec("CREATE DATABASE " + l.name)
		require.NoError(f.t, err)
		url := fmt.Sprintf("postgresql://%s/%s?user=postgres&sslmode=disable", freeport.Address(address.Port), l.name)
		p := startPipeline(f.t, l, url, brokerVariable+"="+brokerName, addressesVariable+"="+strings.Join(addresses, ","))
		p.startAdding(f.t)
		f.pipelines = append(f.pipelines, p)
	}
	f.settle("after the start")
}

// run injects each fault after a call of arrange, logs the pauses, and audits the ledgers.
func (f *failover) run(arrange func(), faults []fault) {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "fault\t"+strings.Join(f.queues(), "\t"))
	selected := regexp.MustCompile(*faultPattern)
	faults = slices.DeleteFunc(faults, func(each fault) bool { return !selected.MatchString(each.name) })
	require.NotEmpty(f.t, faults, "-faults matches nothing")
	for _, fault := range slices.Repeat(faults, *rounds) {
		arrange()
		row := fault.name + "\t" + strings.Join(f.measure(fault), "\t")
		f.t.Log(row)
		fmt.Fprintln(table, row)
	}
	require.NoError(f.t, table.Flush())
	f.t.Logf("the longest pause in seconds (waiting for the relay/for the worker):\n%s", &text)
	for _, p := range f.pipelines {
		f.t.Run(p.name, p.audit)
	}
}

// measure returns each language's longest pause during a fault and its repair.
func (f *failover) measure(fault fault) []string {
	start, pipelines := time.Now(), slices.Clone(f.pipelines)
	f.t.Log(start.Format(time.TimeOnly), "injecting", fault.name)
	repair := fault.inject()
	stalled := f.awaitAll("during "+fault.name, func(p *pipeline) error {
		if slices.Contains(fault.unnoticedBy, p.name) {
			return nil
		}
		return f.awaitResumed(p)
	})
	f.t.Log(time.Now().Format(time.TimeOnly), "repairing", fault.name)
	repair()
	f.settle("after " + fault.name)
	cells := slices.Repeat([]string{"-"}, len(f.languages))
	for _, p := range pipelines {
		column := slices.Index(f.queues(), p.name)
		if cells[column] = p.longestPause(f.t, start); stalled[p] {
			cells[column] += " STALLED"
		} else if slices.Contains(fault.unnoticedBy, p.name) {
			cells[column] = "until the repair"
		}
	}
	return cells
}

// settle waits for progress on a healthy cluster. The test continues without a pipeline that makes none.
func (f *failover) settle(when string) {
	stalled := f.awaitAll(when, (*pipeline).awaitProgress)
	f.pipelines = slices.DeleteFunc(f.pipelines, func(p *pipeline) bool { return stalled[p] })
	require.NotEmpty(f.t, f.pipelines, "every language has stalled")
}

func (f *failover) awaitAll(when string, await func(*pipeline) error) (stalled map[*pipeline]bool) {
	errs := make([]error, len(f.pipelines))
	var waits sync.WaitGroup
	for i, p := range f.pipelines {
		waits.Go(func() { errs[i] = await(p) })
	}
	waits.Wait()
	stalled = map[*pipeline]bool{}
	for i, p := range f.pipelines {
		if stalled[p] = errs[i] != nil; stalled[p] {
			f.t.Errorf("%s stalled %s: %v", p.name, when, errs[i])
		}
	}
	return stalled
}
