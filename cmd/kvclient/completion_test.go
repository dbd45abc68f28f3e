package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestCompletion(t *testing.T) {
	for typed, want := range map[string]string{
		"s":                          "status settings snapshot",
		"he":                         "help",
		"help st":                    "status",
		"member ":                    "list add update promote remove transfer-leader",
		"member tr":                  "transfer-leader",
		"member transfer-leader ":    "",
		"member transfer-leader --t": "--timeout --tls-ca --tls-cert --tls-key --to --token --token-file",
		"put --tt":                   "--ttl",
		"get -o ":                    "plain json table",
		"get k --consistency s":      "serializable",
		"completion ":                "bash zsh fish",
		"inbox re":                   "resolve retry redrive resume",
		"inbox resolve ":             "",
		"inbox resolve payments --n": "--not-applied",
		"inbox list c --state un":    "uncertain",
		"inbox retry c --reason re":  "rejected resolved",
		"inbox stop c k --reason re": "",
		"inbox list c --state st":    "stale stopped",
		"bench ":                     "put get mixed txn increment inbox",
		"bench mixed --rea":          "--reads",
		"fly ":                       "",
		"put k ":                     "",
		"-o ":                        "plain json table",
		"--timeout 1s pu":            "put",
		"--endp":                     "--endpoints",
	} {
		r := kvclient("", append([]string{completeWord}, strings.Split(typed, " ")...)...)
		require.Equal(t, exitOK, r.code)
		require.Equal(t, want, strings.Join(strings.Fields(r.stdout), " "), "%q", typed)
	}
	require.Equal(t, exitUsage, kvclient("", "completion", "tcsh").code)
}

// This test runs the completion script in a real bash against the built binary.
func TestCompletionInBash(t *testing.T) {
	t.Parallel()
	bash, err := exec.LookPath("bash")
	require.NoError(t, err)
	dir := filepath.Dir(clustertest.BuildClient(t))
	script := kvclient("", "completion", "bash").stdout + `
COMP_WORDS=(kvclient member tr) COMP_CWORD=2
_kvclient
printf '%s|' "${COMPREPLY[@]}"
COMP_WORDS=(kvclient "") COMP_CWORD=1
_kvclient
printf '%s ' "${#COMPREPLY[@]}"
`
	cmd := exec.Command(bash, "-eu", "-c", script)
	cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, string(out))
	require.Equal(t, fmt.Sprintf("transfer-leader|%d ", len(commands)+1), string(out))
}
