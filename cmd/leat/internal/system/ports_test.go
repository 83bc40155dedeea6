//go:build unix

package system

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
)

// usedAddresses has the results of freeAddress.
var usedAddresses sync.Map

// freeAddress returns an address for a server that starts later, or is restarted. Its port is below those that the system
// gives out, so that no other program gets it meanwhile.
func freeAddress(t *testing.T) string {
	for {
		address := fmt.Sprint("127.0.0.1:", 10000+rand.IntN(5000))
		if _, used := usedAddresses.LoadOrStore(address, true); used {
			continue
		}
		if listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", address); err == nil && listener.Close() == nil {
			return address
		}
	}
}
