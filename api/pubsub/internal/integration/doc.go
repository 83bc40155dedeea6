// Package integration has the tests of pubsub that need the broker's packages.
//
// They are in a package of their own because go mod tidy follows the tests of each package that an application imports,
// whatever their build tags. Beside the code, they would put all of the broker's modules into the application's go.sum.
package integration
