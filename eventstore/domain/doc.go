// Package domain has the types that the broker and its clients share: positions, ids, errors, and descriptions
// of streams and of the log. It imports only the standard library, so a client links no database driver
// (TestClientIsLight).
package domain
