package planted

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// If a change to kvonce breaks the patch of a planted fault, this test names the fault to update.
func TestFaultsApplyToCurrentSource(t *testing.T) {
	faults, err := Faults()
	require.NoError(t, err)
	require.Greater(t, len(faults), 30)
	for _, f := range faults {
		t.Run(f.Name, func(t *testing.T) {
			changed, err := f.changed("../..")
			require.NoError(t, err)
			for file, text := range changed {
				before, err := os.ReadFile(filepath.Join("../..", file))
				if err == nil {
					require.NotEqual(t, string(before), text)
				}
			}
		})
	}
}

func TestFaultsAreLookedUpByName(t *testing.T) {
	faults, err := Faults("no-fsync", "deadline")
	require.NoError(t, err)
	require.Equal(t, "no-fsync", faults[0].Name)
	require.Equal(t, "power-cut", faults[0].Scenario)
	require.Equal(t, []string{"internal/replica/raftguard"}, faults[0].Packages())
	require.Equal(t, "deadline", faults[1].Name)
	require.Equal(t, "transport", faults[1].Package)
	require.Equal(t, "TestReadDeadlineAppliesOnlyDuringRPC", faults[1].Test)
	_, err = Faults("no-such-fault")
	require.EqualError(t, err, `unknown planted fault "no-such-fault"; see jepsen/planted for the names`)
}

func TestParseRejectsIncompleteFaults(t *testing.T) {
	const head, edit = "breaks: all\ncaught by: kill-leader\n", "-- a.go --\n-x\n+y\n"
	_, err := parse("f", []byte(head+edit))
	require.NoError(t, err)
	for text, want := range map[string]string{
		"caught by: kill-leader\n" + edit: `missing header "breaks: "`,
		"breaks: all\n" + edit:            `missing header "caught by: "`,
		"cause: a\n" + head + edit:        `unknown header line "cause: a"`,
		head:                              "the file has no edits",
		head + "-- a.go --\n-x\nx\n":      "does not start with",
		head + "-- a.go --\n x\n":         "changes nothing",
		head + "-- a.go --\n":             "changes nothing",
	} {
		_, err := parse("f", []byte(text))
		require.ErrorContains(t, err, want, text)
	}
}

func TestEditReplacesLinesThatMatchExactlyOnce(t *testing.T) {
	const source = "a\n\tb\n\nc\nbc\na\n"
	for _, c := range []struct{ name, edit, text, want, err string }{
		{name: "lines are replaced", edit: "-\tb\n+d\n+e\n", text: source, want: "a\nd\ne\n\nc\nbc\na\n"},
		{name: "the first and an empty line", edit: " a\n-\tb\n\n+d\n c\n", text: source, want: "a\n\nd\nc\nbc\na\n"},
		{name: "only whole lines count", edit: "-c\n+d\n", text: source, want: "a\n\tb\n\nd\nbc\na\n"},
		{name: "blank lines around an edit", edit: "\n-\tb\n+d\n\n", text: source, want: "a\nd\n\nc\nbc\na\n"},
		{name: "lines not found", edit: "-b\n+d\n", text: source, err: "f has these lines 0 times, not once; adapt the fault to the source:\nb\n"},
		{name: "lines found twice", edit: "-a\n+d\n", text: source, err: "f has these lines 2 times"},
		{name: "a new file", edit: "+a\n", want: "a\n"},
		{name: "a new file that already exists", edit: "+a\n", text: source, err: "an edit adds f, which already exists"},
	} {
		t.Run(c.name, func(t *testing.T) {
			e, err := parseEdit("f", c.edit)
			require.NoError(t, err)
			got, err := e.apply(c.text)
			if c.err != "" {
				require.ErrorContains(t, err, c.err)
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.want, got)
		})
	}
}

func TestCompileReportsFaultsThatDoNotBuild(t *testing.T) {
	slow.Test(t)
	const (
		added = "-- internal/wire/codes/added.go --\n+package codes\n+\n+const Added = 1\n"
		user  = "-- client/added.go --\n+package client\n+\n+import \"github.com/kvonce/kvonce/internal/wire/codes\"\n+\n"
	)
	var faults []*Fault
	for _, c := range []struct{ name, edits string }{
		{"fits", added},
		{"lacks-a-name", added + "+\n+var _ = missing\n"},
		{"no-go", added + "+func {\n"},
		{"fits-another-package", added + user + "+var _ = codes.Added\n"},
		{"lacks-another-name", added + user + "+var _ = codes.Missing\n"},
	} {
		f, err := parse(c.name, []byte("breaks: nothing\ncaught by: kill-leader\n"+c.edits))
		require.NoError(t, err)
		faults = append(faults, f)
	}
	testcache.DependsOnBuild(t, "../..", "-test", "./client", "./internal/wire/codes")
	err := Compile(t.Context(), faults...)
	require.ErrorContains(t, err, "planted fault lacks-a-name does not compile: ")
	require.ErrorContains(t, err, "undefined: missing")
	require.ErrorContains(t, err, "planted fault no-go does not compile: ")
	require.ErrorContains(t, err, "planted fault lacks-another-name does not compile: ")
	require.NotContains(t, err.Error(), "planted fault fits")
}
