// Package consumers tests message consumers across versions. It runs the client libraries of
// earlier releases against current nodes, and the current library and kvclient against nodes of
// earlier releases.
package consumers
