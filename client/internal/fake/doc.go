// Package fake provides the client's tests with scripted nodes that share a model of the registry,
// and with faulty links, ports and name lookups. It imports neither the client nor the server.
package fake
