// Package migrations brings a database to the schema of this binary. Numbered migrations change
// the tables, and the SQL functions of the other packages are replaced. docs/operations/upgrade.md describes upgrades
// and mixed versions, and docs/operations/postgresql.md the roles.
//
// It uses no migration library, because tables, functions and rights have to change in one transaction.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees beyond the manual
//
//   - Many brokers may call Run at the same time on an empty database, and all of them succeed
//     (TestRunConcurrently).
//   - A database of a newer release, or of none, is refused and stays unchanged
//     (TestRunRefusesNewerDatabase, TestUnknownSchemaIsRefused).
//   - What an unreleased migration does under lock grows with neither the log nor the backlog
//     (TestNewMigrationsReadNoLargeTable).
//   - Released migrations never change (TestReleasedMigrationsAreFrozen).
//
// # How it works
//
//	check server → identify schema → nothing to do? return, no lock taken
//	                    │
//	               add enum values   committed first, so that migrations can use them
//	                    │
//	               one transaction   lock tables, convert format 1, apply migrations,
//	                                 replace functions, call after_migration_N(),
//	                                 run the broker's check (Upgrade)
//
// Both transactions hold an advisory lock. A schema is identified by the checksums of its
// migrations. Formats 1 and 2 recorded none, and are identified by the fingerprints in releases/.
// A database converted from format 1 has some columns in another order, so statements name them.
//
// If migration N needs the new functions to convert data, a function file defines
// after_migration_N() in leat_core. It is not called on a new database.
//
// # Functions
//
// Tables change only by numbered files. To change a function, edit its text. The database has a
// SHA-256 digest of all function files and the schema version. If the digest differs, all
// functions of Leat are dropped, and all files run again in one transaction. So a
// changed signature needs no migration.
//
// A function keeps its identity if another object depends on it, such as a view or a function
// of the application (dependents.go). Members of extensions are left alone. Privileges survive.
// If such an object depends on a function or view that this release removes, the upgrade and its
// dry run are refused (removals.go).
//
// Every function with settings of its own also gets jit = off and random_page_cost = 1.1, so
// that it has the same plans on every server (TestFunctionsArePlannedAlike). Its search path
// becomes pg_temp, so that it finds no object of its caller before those of PostgreSQL.
//
// # Rights
//
// The public may call no function. rights.sql has the roles of Leat and their rights
// (commands.TestRights). Functions that a role calls without any right on tables are security
// definer. If the role of the pool may not create roles, Result.Missing names them. A database
// that was restored without its rights gets them again (TestRightsAfterRestore_System). Each database of a
// server has its own roles (roles.go, TestEachDatabaseHasItsOwnRoles_System).
//
// A role that does not own the schema can use it if its version is right
// (TestRunWithoutOwnership).
//
// The embedded server's login for applications gets its rights and objects in applications.go.
//
// # Mixed versions
//
// A release that changes a function also adds a migration, if only an empty one; TestUpgradeDatabase
// enforces this. Older brokers then refuse to start, and so never restore their own functions.
// Running ones stop (Watch); until they do, leat_core.fence refuses their sessions by name, so such a
// release also changes the name in pgsession. There are no down migrations.
package migrations
