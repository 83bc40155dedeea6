package repocheck

import (
	"regexp"
	"strings"
	"testing"
)

// sideEffectInNullTest matches a null test of a call with a side effect, whose arguments may nest six deep. The functions of
// leat_core are those that the planner inlines (TestPlannerKnowsOfSideEffects).
var sideEffectInNullTest = regexp.MustCompile(
	`(?:set_config|advisory_\w+|nextval|setval|pg_notify|leat_core\.(?:fence|room_for_locks|try_append_lock))` +
		strings.Repeat(`\((?:[^()]|`, 6) + `\([^()]*\)` + strings.Repeat(`)*\)`, 6) + `(?:::\w+)?\s+is (?:not )?null`)

// The planner drops an expression in "is null" if it can prove the answer, and each version of PostgreSQL proves more. Call such a
// function in a statement of its own, in FROM or in the select list, or compare its value.
func TestNoSideEffectInANullTest(t *testing.T) {
	t.Parallel()
	for file, text := range readSources(t) {
		if !strings.Contains(text, " null") { // spares most Go files the slow pattern
			continue
		}
		for _, found := range sideEffectInNullTest.FindAllString(text, -1) {
			t.Errorf("%s: the planner may drop the call in %s", file, found)
		}
	}
}
