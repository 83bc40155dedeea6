// Package domain has the types of package eventstore that clients need too: positions, ids, errors, and descriptions
// of streams and of the log. It imports only the standard library, so a client links no database driver
// (TestClientIsLight). Package eventstore has aliases of them.
package domain
