package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/testkit/doctest"
)

type printedPlan struct {
	Records, Clusters float64
	Memory            float64 `json:"memory_bytes"`
	Disk              float64 `json:"disk_bytes"`
	DiskReserved      float64 `json:"disk_reserved_bytes"`
	RecordBytes       float64 `json:"record_bytes"`
	Evidence, Command string
	Settings          map[string]uint64
	Notes             []string
}

func planFor(t *testing.T, flags ...string) (p printedPlan) {
	r := kvclient("", append([]string{"capacity", "--json"}, flags...)...)
	require.Equal(t, exitOK, r.code, r.stderr)
	require.NoError(t, json.Unmarshal([]byte(r.stdout), &p))
	return p
}

func TestCapacityPageMatchesTheCommand(t *testing.T) {
	const page = "docs/operations/capacity.md"
	rows := strings.Split(doctest.Paragraph(t, page, "capacity"), "\n")[2:]
	require.NotEmpty(t, rows)
	for _, row := range rows {
		cells := strings.Split(row, "|")
		p := planFor(t, "--rate", cells[1], "--retention", cells[2])
		assert.Equal(t, fmt.Sprintf("|%s|%s| %s | %s | %s | %s |", cells[1], cells[2],
			capacity.Count(p.Records), capacity.Size(p.Memory), capacity.Size(p.Disk), p.Evidence), row)
	}
	blocks := doctest.AllBlocks(t, page)
	for i, b := range blocks {
		if strings.HasPrefix(b.Text, "kvclient capacity --rate") {
			assert.Equal(t, kvclient("", strings.Fields(b.Text)[1:]...).stdout, blocks[i+1].Text)
		}
	}
}

func TestCapacityNamesTheLimitsThatAPlanExceeds(t *testing.T) {
	require.Empty(t, planFor(t, "--rate=10/s").Notes)
	require.Regexp(t, "extrapolation", planFor(t, "--rate=1000/s").Notes)
	require.Regexp(t, `^\[The rate exceeds`, planFor(t, "--rate=50k/s", "--retention=1m").Notes)

	p := planFor(t, "--rate=2000/s", "--retention=30d")
	require.EqualValues(t, 2, p.Clusters)
	require.Contains(t, p.Notes[0], "one cluster's limit of 5 billion records")
	require.Empty(t, p.Command, "no cluster would accept it")
	require.Greater(t, planFor(t, "--rate="+strings.Repeat("9", 90), "--result-size=4MiB").Clusters, 1e80)
}

func TestCapacityRejectsInvalidWorkloads(t *testing.T) {
	for flags, want := range map[string]string{
		"--rate=200/sek":                  `"sek" is not a period`,
		"--rate=1 --http-rate=2MB/s":      "counts messages, not bytes",
		"--rate=1 --resident-data=4":      "is 4 bytes; add a unit",
		"--rate=1 --resident-data=4G":     "the unit is ambiguous",
		"--rate=1 --retention=14":         "must be a duration with a unit",
		"--rate=1 --http-retention=1ms":   "at least 1m",
		"--rate=fast":                     "such as 200/s",
		"--rate=1 --retention=50000d":     "at most",
		"--rate=1 --key-size=1MiB":        "at most",
		"--rate=1 --result-size=2GiB":     "at most",
		"--rate=1 --txn-keys=1000000":     "at most",
		"--rate=1 --txn-key-size=50":      "requires --txn-keys",
		"--rate=1 --retention=0":          "at least 1s",
		"--rate=1 --result-retention=15d": "must be 0 to --retention",
	} {
		r := kvclient("", strings.Fields("capacity "+flags)...)
		require.Equal(t, exitUsage, r.code, flags)
		require.Contains(t, r.stderr, want)
	}
}

func TestPlanCoversHTTPKeysAndEntities(t *testing.T) {
	p := planFor(t, "--rate=100/s", "--retention=1d", "--http-rate=50/s", "--entities=2000000")
	for name, used := range map[string]float64{"inbox_records": 150 * 86400, "http_key_records": 50 * 86400,
		"http_key_bytes": 50 * 86400 * 400, "inbox_entities": 2e6} {
		require.Less(t, used, 0.8*float64(p.Settings[name]), name)
		require.Contains(t, p.Command, " "+name+"=")
	}
	require.Greater(t, p.Memory, planFor(t, "--rate=150/s", "--retention=1d").Memory+2e6*350)
}

// The larger plan has more than 2^32 records.
func TestPlannedQuotasCanBeSet(t *testing.T) {
	in := startIncident(t)
	for _, rate := range []string{"1/week", "3000/s"} {
		p := planFor(t, "--rate", rate)
		r := kvclientWithEnv(in.env, "", strings.Fields(p.Command)[1:]...)
		require.Equal(t, exitOK, r.code, r.stderr)
		list := kvclientWithEnv(in.env, "", "settings").stdout
		for _, name := range []string{"inbox_records", "inbox_bytes"} {
			require.Regexp(t, fmt.Sprintf(`\n%s +%d `, name, p.Settings[name]), list)
		}
	}
}
