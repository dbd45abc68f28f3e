package kvrabbitmq

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// handshakeTimeout limits the wait for a frozen node, which still accepts TCP connections.
const handshakeTimeout = 10 * time.Second

var errInvalidURL = errors.New("Dialer needs one or more valid amqp:// or amqps:// URLs")

// Dialer returns a function for [Config.Dial] or [NewPublisher] that connects to the nodes of one
// cluster in turn. Each call continues with the next URL, and skips the nodes that fail or do not
// respond within 10 seconds, or the URL's connection_timeout. Create one for each source or publisher.
func Dialer(urls ...string) func() (*amqp.Connection, error) {
	return DialerWithConfig(amqp.Config{}, urls...)
}

// DialerWithConfig is like [Dialer], but takes the settings of [amqp.DialConfig], as for TLS.
func DialerWithConfig(config amqp.Config, urls ...string) func() (*amqp.Connection, error) {
	nodes, invalid := parseNodes(urls)
	var next atomic.Int64
	return func() (*amqp.Connection, error) {
		if invalid != nil {
			return nil, invalid
		}
		var failures []error
		first := int(next.Load())
		for skipped := range nodes {
			i := (first + skipped) % len(nodes)
			next.Store(int64(i + 1)) // The caller may time out, and dial again.
			conn, err := nodes[i].dial(config)
			if err == nil {
				return conn, nil
			}
			failures = append(failures, err)
		}
		return nil, errors.Join(failures...)
	}
}

type node struct {
	amqp.URI
	url string
}

func parseNodes(urls []string) ([]node, error) {
	if len(urls) == 0 {
		return nil, errInvalidURL
	}
	nodes := make([]node, len(urls))
	for i, url := range urls {
		url = strings.TrimSpace(url)
		uri, err := amqp.ParseURI(url)
		if err != nil {
			return nil, fmt.Errorf("URL %d: %w", i+1, errInvalidURL) // The parser's error may quote the password.
		}
		nodes[i] = node{uri, url}
	}
	return nodes, nil
}

func (n node) dial(config amqp.Config) (*amqp.Connection, error) {
	if config.Dial == nil {
		config.Dial = amqp.DefaultDial(cmp.Or(time.Duration(n.ConnectionTimeout)*time.Millisecond, handshakeTimeout))
	}
	// The library writes to both, and would verify every node against the first one's name.
	config.TLSClientConfig, config.Properties = config.TLSClientConfig.Clone(), maps.Clone(config.Properties)
	conn, err := amqp.DialConfig(n.url, config)
	if err != nil {
		return nil, fmt.Errorf("node %s:%d: %w", n.Host, n.Port, err)
	}
	return conn, nil
}
