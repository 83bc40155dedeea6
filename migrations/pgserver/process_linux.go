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

// watchParent has nothing to do, because dieWithParent is enough.
func watchParent(*exec.Cmd) (end func(), err error) { return func() {}, nil }

// isPostgresInDir reports whether a process is a PostgreSQL server that works in a folder.
func isPostgresInDir(pid int, folder string) bool {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	cwd, err := os.Stat(filepath.Join(proc, "cwd"))
	if err != nil {
		return false
	}
	ours, err := os.Stat(folder)
	if err != nil || !os.SameFile(cwd, ours) { // in a container, another folder can have the same path
		return false
	}
	comm, err := os.ReadFile(filepath.Join(proc, "comm"))
	return err == nil && strings.TrimSpace(string(comm)) == "postgres"
}

// postgresProcessesIn lists the processes of PostgreSQL that work in a folder, as far as this user may see that.
func postgresProcessesIn(folder string) []int {
	entries, _ := filepath.Glob("/proc/[0-9]*") // the pattern is well formed
	var pids []int
	for _, entry := range entries {
		if pid := firstNumber(entry); isPostgresInDir(pid, folder) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// isMainProcess reports whether a process of PostgreSQL is a postmaster, or a server in single-user mode. All others replace their
// command line with a title, and one that is exiting has none.
func isMainProcess(pid int) bool {
	title, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline")) // empty if the process has ended meanwhile
	return len(title) > 0 && !strings.HasPrefix(string(title), "postgres: ")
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
