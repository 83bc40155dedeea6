package compare

import (
	"testing"

	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) {
	dbtest.SkipSlowTiers()
	m.Run()
}
