//go:build !linux && !darwin

package chunked

// limitUnsent does nothing here, because only Linux and macOS have TCP_NOTSENT_LOWAT.
func limitUnsent(uintptr) {}
