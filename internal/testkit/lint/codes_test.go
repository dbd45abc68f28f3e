package lint

import (
	"go/ast"
	"go/constant"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
	"github.com/kvonce/kvonce/internal/wire/codes"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// The error code table has exactly one row for every code that a program can receive, and no other
// rows. These codes are the protocol codes, the statuses of unfinished messages, and the codes in
// the source of the Go client, the idempotent package, the HTTP API and the SDKs.
func TestEveryErrorCodeHasOneTableRow(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	var seen []string
	for number, name := range kvoncev1.Code_name {
		if kvoncev1.Code(number) > kvoncev1.Code_OK {
			seen = append(seen, name)
		}
	}
	for number, name := range kvoncev1.InboxResult_Status_name {
		if _, bad := kvoncev1.InboxResult_Status(number).Standing(); bad {
			seen = append(seen, name)
		}
	}
	seen = append(seen, constants(t, module+"client.Code", module+"client/consume.Code",
		module+"client/internal/httponce.ownCode", module+"internal/server/httpapi.httpOnlyCode")...)
	python, typescript := sdkCodes(t, "python/src/kvonce", ".py"), sdkCodes(t, "typescript/src", ".ts")
	for _, code := range slices.Concat(python, typescript) {
		if !slices.Contains(seen, code) {
			require.Contains(t, python, code, "both SDKs must use the same codes")
			require.Contains(t, typescript, code, "both SDKs must use the same codes")
			seen = append(seen, code)
		}
	}
	var inTable []string
	for row := range codes.Rows() {
		inTable = append(inTable, row.Name)
	}
	slices.Sort(seen)
	require.ElementsMatch(t, slices.Compact(seen), inTable)
}

// sdkCodes returns the string literals in an SDK's source that look like error codes.
func sdkCodes(t *testing.T, dir, extension string) (list []string) {
	literal := regexp.MustCompile(`"([A-Z]+(?:_[A-Z]+)+)"`)
	foreign := []string{
		"UNKNOWN_CA", "WRONG_VERSION", "PROTOCOL_VERSION", "UND_ERR_CONNECT_TIMEOUT", // TLS and sockets
		"ACCESS_REFUSED", "AUTHORIZATION_FAILED", "MESSAGE_TOO_LARGE", "UNKNOWN_TOPIC_OR_PARTITION", // brokers
		"HTTPS_PROXY", "HTTP_PROXY", // environment variables
	}
	for _, file := range filesUnder(t, filepath.Join("../../../sdk", dir), extension) {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, match := range literal.FindAllStringSubmatch(string(source), -1) {
			if !slices.Contains(foreign, match[1]) && !strings.HasPrefix(match[1], "ERR_") { // librdkafka
				list = append(list, match[1])
			}
		}
	}
	require.NotEmpty(t, list)
	return list
}

// constants returns the values of all string constants whose type has one of the given names.
func constants(t *testing.T, names ...string) (list []string) {
	for _, p := range loadTypes(t, packagesWithCodes(t)...) {
		for _, x := range p.TypesInfo.Types {
			if x.Value != nil && slices.Contains(names, x.Type.String()) {
				list = append(list, constant.StringVal(x.Value))
			}
		}
	}
	require.NotEmpty(t, list)
	return slices.DeleteFunc(list, func(code string) bool { return code == "" }) // the absence of a code
}

// packagesWithCodes returns the packages that may define an error code: those that can use the code
// types and have a string literal in upper case. Only they need to be type-checked.
func packagesWithCodes(t *testing.T) (names []string) {
	upperCase := regexp.MustCompile(`^"[A-Z_]{3,}"$`)
	for _, p := range load(t) {
		name := strings.TrimPrefix(p.PkgPath, module)
		usesCodes := p.Imports[module+"client"] != nil || p.Imports[module+"client/consume"] != nil
		if name != "client/consume" && name != "internal/server/httpapi" && !usesCodes {
			continue
		}
		found := false
		for _, f := range p.Syntax {
			for n := range ast.Preorder(f) {
				if literal, ok := n.(*ast.BasicLit); ok && upperCase.MatchString(literal.Value) {
					found = true
				}
			}
		}
		if found {
			names = append(names, name)
		}
	}
	return names
}

// The table in the codes package refers to this package's sentinel errors by variable name. The
// names in the table must match the variables.
func TestSentinelErrorsMatchTheCodeTable(t *testing.T) {
	inTable := map[string]bool{}
	for row := range codes.Rows() {
		if row.Err != "" {
			inTable[row.Err] = true
		}
	}
	files, err := filepath.Glob(root + "/client/*.go")
	require.NoError(t, err)
	shared, err := filepath.Glob(root + "/client/consume/*.go")
	require.NoError(t, err)
	files = append(files, shared...)
	declared := map[string]bool{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(`(?m)^(?:var|\t)\s*(\w+) += codes\.Sentinel\("(\w+)"`).FindAllStringSubmatch(string(text), -1) {
			require.Equal(t, m[1], m[2], file)
			declared[m[1]] = true
		}
	}
	require.Equal(t, inTable, declared)
}
