//go:build !unix

package main

import "context"

// cancelOnClosedPipe does nothing on this platform. A closed pipe is detected only by the next
// write.
func (a *app) cancelOnClosedPipe(context.Context, func()) {}
