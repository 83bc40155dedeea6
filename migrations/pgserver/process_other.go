//go:build !linux

package pgserver

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"strconv"
)

// dieWithParent works only on Linux. On other systems, watchParent takes its place.
func dieWithParent(*exec.Cmd) {}

// watcherScript reads a pipe whose other end only this process has. A line means that the server has ended. The end of the pipe
// means that this process has died, so the script asks the server for a fast shutdown.
const watcherScript = `read -r line || kill -INT "$1"`

// watchParent starts a shell that shuts a running server down if this process dies. Call end once the server has ended, even after
// an error.
func watchParent(server *exec.Cmd) (end func(), err error) {
	watcher := exec.CommandContext(context.Background(), "/bin/sh", "-c", watcherScript, "leat-watcher", strconv.Itoa(server.Process.Pid))
	watcher.Dir = "/"
	// Like the server, the shell has a session of its own, which Ctrl-C does not reach.
	watcher.SysProcAttr = server.SysProcAttr
	pipe, err := watcher.StdinPipe()
	if err == nil {
		err = watcher.Start()
	}
	if err != nil {
		return func() {}, fmt.Errorf("start the watcher: %w", err)
	}
	return func() {
		// Both fail only if somebody has killed the shell.
		_, _ = io.WriteString(pipe, "\n")
		_ = watcher.Wait()
	}, nil
}

func isPostgresInDir(pid int, folder string) bool { return listensInDir(pid, folder) }

func postgresProcessesIn(string) []int { return nil }

func isMainProcess(int) bool { return true }

func childrenOf(int) []int { return nil }

func justWrittenInPlace(string) bool { return false }
