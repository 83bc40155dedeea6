//go:build !linux && !darwin

package chunked

// On other systems the kernel's buffer has its default size, and only a completed chunk shows progress.

func limitUnsent(_, _ int) {}

func queuedBytes(int) int { return 0 }
