// Package dbtest gives tests a real PostgreSQL. A test borrows a migrated database (Borrow), gets a new one that is cloned
// from a template (New), or gets a whole server that it may crash (Cluster).
//
//	func TestMain(m *testing.M) {
//		os.Exit(dbtest.Main(m, eventstore.SQL, commands.SQL))
//	}
//
//	func TestPublish(t *testing.T) {
//		t.Parallel()
//		pool := dbtest.Borrow(t)
//		…
//	}
//
// The first Borrow or New starts the server of a test binary, and Main stops it. The server does not sync
// to disk: its data survives a crash of the server, but not of the machine. The data is in
// /dev/shm if there is room. If the tests are killed, folders leat-test-* stay there, and may
// be deleted.
//
// Pools have the session settings of package pgsession, as those of a broker do. The server does not vacuum or analyze by
// itself, so a test that needs either runs it.
//
// A test that counts blocks or rows read, for example with Measure, does not call t.Parallel. An open transaction in any
// database of the server keeps dead rows visible, and they would be counted too. Such tests are slow, so their names end in
// _Cost: make test skips them, and make test-cost runs them. Only those that also check a guarantee or a rule stay in make test.
//
// If LEAT_TEST_DATABASE_URL is set, tests use the server with this URL. Its role must be a
// superuser. Leat's own tests ignore PGPASSWORD and the other variables of libpq (see package testenv).
//
// Other slow tests have a name that ends in _Long, and run with make test LONG=1.
//
// A test that starts, kills or upgrades a process has a name that ends in _System. make test skips it, and
// make test-system runs it.
//
// Tests are short by default, so that CI takes minutes: testing.Short is true, and Rounds
// returns the smaller number. make test-full runs them in full, with -short=false.
//
// Main also fails if goroutines are left at the end.
//
// This package is not part of Leat's public API, and may change in any release.
package dbtest
