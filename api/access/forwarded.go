package access

import (
	"net/http"
	"strings"
)

// IsForwarded reports whether a request shows that a proxy has forwarded it. HTTP/1.0 counts, because it is nginx's default up to
// version 1.28, and the only sign that this leaves.
func IsForwarded(r *http.Request) bool {
	for name := range r.Header {
		if name == "Forwarded" || name == "Via" || name == "X-Real-Ip" || strings.HasPrefix(name, "X-Forwarded-") {
			return true
		}
	}
	return !r.ProtoAtLeast(1, 1)
}

var errForwarded = unauthenticated("A broker without users serves no request that a proxy has forwarded, and takes HTTP/1.0 for a sign of one. " +
	"On its host, create the first user with leat user create NAME --role admin --token, and then send credentials.")

// CheckForwarded refuses a forwarded request while the broker is open, because its trust in the local machine does not
// extend to the clients of a proxy there.
func (g *Guard) CheckForwarded(r *http.Request) error {
	if !g.Open() || !IsForwarded(r) {
		return nil
	}
	if err := g.refreshThrottled(r.Context()); err != nil { // another broker may just have created the first user
		return err
	}
	if g.Open() {
		return errForwarded
	}
	return nil
}
