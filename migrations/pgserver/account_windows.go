package pgserver

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
)

// Windows has neither the signals nor the users that this package needs. This file only lets
// programs that import the package compile there.

const sigStop = syscall.SIGKILL

var errWindows = errors.New("an embedded PostgreSQL server is not supported on Windows: use WSL")

type osUser struct{ name string }

func serverOSUser(string) (osUser, error) { return osUser{}, errWindows }

func (osUser) chown(string) error { return nil }

func (osUser) setCommandUser(*exec.Cmd) {}

func flock(*os.File) error { return errWindows }
