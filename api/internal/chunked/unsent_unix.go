//go:build linux || darwin

package chunked

import "golang.org/x/sys/unix"

// maxUnsentBytes is how much may wait in the kernel for room at the client. Bytes that are in flight do not count, so
// it does not limit the throughput of a long link.
const maxUnsentBytes = 2 * Bytes

func limitUnsent(socket uintptr) {
	_ = unix.SetsockoptInt(int(socket), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes) // the response works without it
}
