// Package consumers tests message consumers across versions. It runs the last release's client
// library against current nodes, and the current library and kvclient against that release's nodes.
package consumers
