//go:build !linux

package pgserver

import "os/exec"

// dieWithParent works only on Linux. On other systems, the server of an owner that was
// killed continues to run, and PostgreSQL refuses the next start.
func dieWithParent(*exec.Cmd) {}

func isPostgresInDir(int, string) bool { return false }

func childrenOf(int) []int { return nil }

func justWrittenInPlace(string) bool { return false }
