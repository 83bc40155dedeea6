package pgserver

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// dieWithParent makes the kernel ask the child to shut down when this process dies.
func dieWithParent(cmd *exec.Cmd) { cmd.SysProcAttr.Pdeathsig = sigFastShutdown }

// isPostgresInDir reports whether a process is a PostgreSQL server that works in a folder.
func isPostgresInDir(pid int, folder string) bool {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	cwd, err := os.Readlink(filepath.Join(proc, "cwd"))
	if err != nil {
		return false
	}
	resolved, err := filepath.EvalSymlinks(folder)
	if err != nil || cwd != resolved {
		return false
	}
	comm, err := os.ReadFile(filepath.Join(proc, "comm"))
	return err == nil && strings.TrimSpace(string(comm)) == "postgres"
}

// childrenOf lists the children of a process.
func childrenOf(parent int) []int {
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is well formed
	var out []int
	for _, file := range files {
		stat, err := os.ReadFile(file)
		if err != nil {
			continue // the process has ended meanwhile
		}
		// "pid (name) state ppid …", where the name may contain spaces and brackets
		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
		if len(fields) > 1 && fields[1] == strconv.Itoa(parent) {
			out = append(out, firstNumber(file))
		}
	}
	return out
}

// justWrittenInPlace reports whether a file of a folder was written within the last minute, right where it is. A restored
// file is older, or its inode has changed since it was written.
func justWrittenInPlace(folder string) bool {
	entries, _ := os.ReadDir(folder) // a folder that cannot be read proves nothing
	var newest syscall.Stat_t
	for _, entry := range entries {
		var file syscall.Stat_t
		if entry.Type().IsRegular() && syscall.Stat(filepath.Join(folder, entry.Name()), &file) == nil && file.Mtim.Nano() > newest.Mtim.Nano() {
			newest = file
		}
	}
	return newest.Mtim == newest.Ctim && time.Since(time.Unix(newest.Mtim.Unix())).Abs() < time.Minute
}
