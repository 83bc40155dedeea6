//go:build !linux

package pipe

import "os"

// takeTurn does nothing, because only Linux can lock a pipe.
func takeTurn(*os.File) (end func()) { return func() {} }
