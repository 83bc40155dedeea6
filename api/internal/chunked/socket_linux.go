package chunked

import "golang.org/x/sys/unix"

func limitUnsent(socket, bytes int) {
	_ = unix.SetsockoptInt(socket, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes) // the response works without it
}

// queuedBytes returns how many written bytes the peer has not acknowledged, or 0 if that is unknown.
func queuedBytes(socket int) int {
	bytes, _ := unix.IoctlGetUint32(socket, unix.SIOCOUTQ)
	return int(bytes)
}
