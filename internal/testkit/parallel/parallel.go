// Package parallel lets tests that mostly wait overlap on machines with few CPUs.
package parallel

import (
	"flag"
	"strconv"
)

// SetDefault sets how many parallel tests run at once. The default of go test is the number of
// CPUs, which suits only tests that compute. Call it from TestMain, before the flags are parsed, so
// that an explicit -parallel still takes precedence.
func SetDefault(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil {
		panic(err)
	}
}
