package httpapi

import (
	"encoding/json"
	"net/http"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/wire/codes"
)

// The OpenAPI document lists exactly the codes that the HTTP API can return.
func TestOpenAPIListsEveryErrorCode(t *testing.T) {
	var doc struct {
		Components struct {
			Schemas struct {
				Problem struct {
					Properties struct{ Code struct{ Examples []string } }
				}
			}
		}
	}
	require.NoError(t, json.Unmarshal(openAPI, &doc))
	var want []string
	for row := range codes.Rows() {
		if row.HTTP != 0 {
			want = append(want, row.Name)
		}
	}
	require.ElementsMatch(t, want, doc.Components.Schemas.Problem.Properties.Code.Examples)
}

// The OpenAPI document lists exactly the error statuses that are in the table of error codes. If
// the description of a status mentions a code, that code must map to that status, except as in
// unknownName.
func TestOpenAPIListsEveryErrorStatus(t *testing.T) {
	documented := map[int]bool{}
	for path, item := range apiPaths(loadOpenAPI(t)) {
		for method, o := range item.Operations() {
			for text, response := range o.Responses.Map() {
				status, err := strconv.Atoi(text)
				require.NoError(t, err)
				if status < http.StatusBadRequest {
					continue
				}
				documented[status] = true
				for _, word := range regexp.MustCompile(`[A-Z_]{2,}`).FindAllString(*response.Value.Description, -1) {
					isUnknownName := word == "UNKNOWN_COMMAND" && status == http.StatusBadRequest
					if row := codes.Of(word); row.Name != "" && !isUnknownName {
						require.Equal(t, row.HTTP, status, "%s %s: %s", method, path, word)
					}
				}
			}
		}
	}
	inTable := map[int]bool{}
	for row := range codes.Rows() {
		switch row.HTTP {
		// These errors are returned before an operation is matched.
		case 0, http.StatusMethodNotAllowed, http.StatusMisdirectedRequest:
		default:
			inTable[row.HTTP] = true
		}
	}
	require.Equal(t, inTable, documented)
}
