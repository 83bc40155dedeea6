//go:build !linux

package dbtest

// inMemory returns "", because no RAM-backed directory is known on this platform.
func inMemory() string { return "" }
