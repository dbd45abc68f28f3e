//go:build !linux

package kafkadriver

import "os/exec"

func killWithParent(*exec.Cmd) {}
