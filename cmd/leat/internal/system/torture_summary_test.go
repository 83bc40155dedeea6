//go:build unix

package system

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
)

// faultPrefix begins the name of each count of faults.
const faultPrefix = "fault: "

// summary adds up what the rounds of a run have done. docs/internals/testing.md shows one.
type summary struct {
	mu     sync.Mutex
	counts map[string]int
}

func (s *summary) count(what string, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.counts == nil {
		s.counts = map[string]int{}
	}
	s.counts[what] += n
}

func (s *summary) add(round *summary) {
	round.mu.Lock()
	defer round.mu.Unlock()
	for what, n := range round.counts {
		s.count(what, n)
	}
}

// print lists the faults first, and the violations last.
func (s *summary) print(to io.Writer, title string) {
	s.count("violations", 0)
	fmt.Fprintln(to, title)
	for _, faults := range []bool{true, false} {
		for _, what := range slices.Sorted(maps.Keys(s.counts)) {
			if strings.HasPrefix(what, faultPrefix) == faults {
				fmt.Fprintf(to, "%8d  %s\n", s.counts[what], what)
			}
		}
	}
}
