//go:build !linux

package pgserver

import "os/exec"

// dieWithParent works only on Linux. On other systems, the server of an owner that was
// killed continues to run until the next Start stops it.
func dieWithParent(*exec.Cmd) {}

func isPostgresInDir(pid int, folder string) bool { return listensInDir(pid, folder) }

func postgresProcessesIn(string) []int { return nil }

func isMainProcess(int) bool { return true }

func childrenOf(int) []int { return nil }

func justWrittenInPlace(string) bool { return false }
