// Package durable serves streams to clients of Durable Streams, an open protocol over HTTP
// (github.com/durable-streams/durable-streams). docs/reference/http.md explains how it maps to Leat.
//
//	PUT     create.go  creates a stream, optionally as a fork of another (fork.go)
//	POST    append.go  appends messages, or closes a stream
//	GET     read.go    reads messages (catch_up.go); live=long-poll and live=sse wait for new ones (live.go, events.go)
//	HEAD    read.go    returns the end offset
//	DELETE  server.go  deletes a stream
//
// This package is not part of Leat's public API, and may change in any release.
//
// # How it works
//
// A stream's content type and fork point are stored in leat.channels.durable_stream, the end of a closed stream in
// leat.stream_heads, and producers' sequence numbers in leat.stream_producers (commands/internal/publish/durable.go).
//
// A protocol offset consists of Leat's epoch and offset, with 16 digits each so that offsets sort lexicographically, and
// the log ID. A fork inherits the epochs of its source, so the source's offsets up to the fork point are valid in the fork.
//
// Package httpapi checks the rights, reads the body, and sends the errors.
package durable
