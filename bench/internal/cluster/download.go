package cluster

import (
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"regexp"
	"strconv"
)

// Download returns what a node serves at a URL, such as its metrics or a profile.
func Download(ctx context.Context, c *http.Client, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept-Encoding", "identity") // A compressor would count among the node's allocations.
	response, err := c.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", url, response.Status)
	}
	return io.ReadAll(response.Body)
}

// SumOf adds up the numbers that the first group of a pattern matches in a downloaded text.
func SumOf(pattern *regexp.Regexp, text []byte) (sum float64) {
	for _, match := range pattern.FindAllSubmatch(text, -1) {
		v, err := strconv.ParseFloat(string(match[1]), 64)
		if err != nil {
			return math.NaN()
		}
		sum += v
	}
	return sum
}
