package localcluster

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTimeoutReportsTheLastCompleteSurvey(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	unready, surveys := errors.New("node n3 is not ready"), 0
	err := (&Cluster{}).poll(ctx, func(Survey) error {
		if surveys++; surveys == 1 {
			return unready
		}
		cancel()
		return errNoLeader
	})
	require.ErrorIs(t, err, unready)
}
