//go:build !linux && !darwin

package supervise

import (
	"context"
	"errors"
)

var errUnsupported = errors.New("process supervision requires Linux or macOS; on Windows, use WSL")

// Check returns an error, because this system is not supported. The other declarations in this file
// exist only so that callers compile.
func Check() error { return errUnsupported }

type Command struct{}

func Main([]string) error                             { return errUnsupported }
func Now() Instant                                    { return 0 }
func Start(context.Context, Config) (*Command, error) { return nil, errUnsupported }
func (*Command) SetDeadline(Instant)                  {}
func (*Command) Wait() Result                         { return NotStarted(ExitCannotStart, errUnsupported) }
func (*Command) Detach()                              {}
func (*Command) Close()                               {}
