// Package spec defines declarations in the form that users write: channels and their policies, links, relays,
// mirrors, schedules, users, and configurations of them all.
//
// Requests, configuration files and config.applied events share these types, so they sit below commands,
// queries and api. Package api has aliases of them. The package does not depend on a database driver.
//
// policy.go is the only definition of the policy's fields (TestGeneratedPolicy).
//
// Apart from the types that package api exposes, this package may change in any release.
package spec
