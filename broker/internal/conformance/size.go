package conformance

import (
	"os"
	"time"
)

// fullSizeVariable names the environment variable that selects the full size. See .ci/README.md.
const fullSizeVariable = "KVONCE_CONFORMANCE_FULL"

// sizes determines how long the cases with a backlog take.
type sizes struct {
	backlog, kills int
	// maxCrashes is the argument for client.WithMaxCrashes in the crash loop. Each crash costs a
	// lease and a redelivery timeout.
	maxCrashes int
	// waitTimeout is how long a wait may make no progress.
	waitTimeout time.Duration
}

var size = func() sizes {
	if os.Getenv(fullSizeVariable) != "" {
		return sizes{backlog: 3000, kills: 20, waitTimeout: 20 * time.Minute}
	}
	return sizes{backlog: 150, kills: 3, maxCrashes: 2, waitTimeout: 3 * time.Minute}
}()
