package pgserver

import (
	"errors"
	"os"
	"os/exec"
	"syscall"
)

// Windows has neither the signals nor the users that this package needs. This file only lets
// programs that import the package compile there. The leat program does not: run it in WSL.

const sigStop = syscall.SIGKILL

type osUser struct{ name string }

func serverOSUser(string) (osUser, error) {
	return osUser{}, errors.New("an embedded PostgreSQL server is not supported on Windows: use WSL")
}

func (osUser) chown(string) error { return nil }

func (osUser) setCommandUser(*exec.Cmd) {}

func flock(*os.File) error { return nil }
