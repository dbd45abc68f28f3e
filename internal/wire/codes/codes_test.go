package codes

import (
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
)

// Each row's HTTP status, exit code and gRPC status are valid, and no two rows have the same gRPC
// status.
func TestRowsHaveValidStatusesAndExitCodes(t *testing.T) {
	var statuses []string
	for c := codes.OK; c <= codes.Unauthenticated; c++ {
		statuses = append(statuses, c.String())
	}
	for row := range Rows() {
		require.Equal(t, row, Of(row.Name))
		require.True(t, row.HTTP == 0 || http.StatusText(row.HTTP) != "", row.Name)
		require.True(t, row.Exit == 0 || slices.ContainsFunc(Exits, func(e Exit) bool { return e.Code == row.Exit }), row.Name)
		if row.GRPC != "" {
			require.Contains(t, statuses, row.GRPC)
			require.Equal(t, row, OfGRPC(row.GRPC))
		}
	}
	require.Zero(t, Of("OF_A_LATER_VERSION"))
	require.Zero(t, OfGRPC("DataLoss"))
}

// A caller that is told to correct such a request would change its key, and could pay twice.
func TestReusedKeyIsListedAsPossiblyApplied(t *testing.T) {
	for _, group := range Table {
		for _, row := range group.Rows {
			if row.Name == "IDEMPOTENCY_KEY_REUSED" || row.Name == "LABEL_USED" {
				require.Contains(t, group.Advice, "may have taken effect", row.Name)
			}
		}
	}
}
