// Package priority says which work comes first when a broker runs short of connections or memory.
//
// Work that the broker has accepted comes before new work, and new work before scans. This needs no scheduler: the highest
// classes have a reserve of memory, and the lowest may use only a part of the connections.
// Among publishes, a channel with little load comes before one with much (channels.go), and a flood waits in its line
// instead of Go's scheduler (callers.go).
// docs/internals/architecture.md lists what belongs to each class.
//
// This package is not part of Leat's public API, and may change in any release.
package priority

// Class is a kind of work. The zero value is Ordinary.
type Class int

// The classes. Their numbers do not give their order.
const (
	Settlement   Class = iota - 2 // only finishes or extends accepted work: acks, nacks, extensions and commits
	CarriesAcks                   // finishes accepted work and asks for more: a poll or a transaction with acks
	Ordinary                      // deliveries, timers, batches of publishes, and lookups
	PublishCheck                  // what a single publish reads before it joins a batch
	Scan                          // searches, reports and exports
	Verification                  // a scan that can keep its connection for minutes
	Listing                       // a list of the current state, such as channels, consumers or dead letters
	QuietPublish                  // a publish to a channel for which little else waits
)

// InputReserve returns by how many bytes the class may exceed the ceilings of an input budget, and the size of the largest
// request that may do so.
func (c Class) InputReserve(budget int64) (reserve, largest int64) {
	quiet := budget / 16 // the reserve for accepted work lies above this one
	switch c {
	case Settlement:
		return quiet + budget/4, 4 << 20 // a body or frame of the maximum size, with what is decoded from it
	case CarriesAcks: // these can wait as long as a publish, so they leave half of the reserve to settlements
		return quiet + budget/8, 256 << 10
	case QuietPublish:
		return quiet, 256 << 10
	default:
		return 0, 0
	}
}

// connections returns how many of a pool's connections the class may use at once. It returns 0 for Listing if the
// pool is too small to give it any of its own.
func (c Class) connections(pool int) int {
	allButOne := max(1, pool-1)
	switch c {
	case PublishCheck: // these are quick, so it is enough that they do not form a line in front of the acks
		return allButOne
	case Scan: // at least two, so that one is left beside a verification
		return min(max(2, pool/4), allButOne)
	case Verification:
		return max(1, Scan.connections(pool)/2)
	case Listing: // together with scans, at most half of the pool
		spare := max(0, pool/2-Scan.connections(pool))
		return min(max(2, pool/8), spare)
	default:
		return pool
	}
}
