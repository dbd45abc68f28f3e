// Package middleware tests package idempotent against a real node. Like package nodetest, it keeps
// the server out of the dependencies of a public package's tests.
package middleware
