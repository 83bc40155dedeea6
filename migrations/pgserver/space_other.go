//go:build !linux && !darwin

package pgserver

const freeSpaceIsExact = false

func diskSpace(string) (total, free int64, err error) { return 0, 0, nil }
