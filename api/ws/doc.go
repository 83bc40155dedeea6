// Package ws serves WebSocket connections: subscriptions to streams with commits, and push
// consumers of queues. docs/reference/http.md specifies the frames and the close codes.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees beyond the manual
//
//   - A client that sends invalid frames, or does not read, cannot harm other clients or fill
//     the broker's memory (TestSubscriberThatNeverReads_Long, TestSubscriberThatReadsSlowly_Long, TestBadFrames).
//   - The server confirms commits in order, when they are durable. A refused commit does not
//     affect the others (TestCommits).
//   - If the broker ends the connection of a push consumer, messages that the client reported in handlers keep their
//     leases (TestShutdownSparesHandlers).
//   - A push consumer that falls silent costs its prefetched messages no attempt (TestStalledConsumer).
//   - An idle connection stays open and needs about 30 KB (TestIdleSubscribersAreCheap_System). The
//     server notices a dead connection (TestPings, TestHalfOpenConnectionIsClosed).
//
// # How it works
//
//	request -> accept (handshake) -> session
//	                                          |- reader: frames -> handler.receive
//	                                          |- handler.run: writes frames
//	                                          |- pinger: a timer
//	                                          '- close: once, for the first reason
//
// A session continues after its HTTP request has returned, so that net/http can free the
// request's goroutine and buffers. All kinds of connections use the same session; subscribe.go
// and consume.go are its handlers. Only one goroutine at a time writes a frame. The server
// encodes a message once for all subscribers. Under load, a frame has several messages and
// about 256 KiB; otherwise each message gets its own frame.
//
// # Failure handling
//
// If a context ends during a read or a write, the WebSocket library closes the connection
// without a close code. So reads and writes have no context. A timer notices a blocked frame,
// and every end uses close, which sends the reason to the client if the client still reads. It
// gives up after some seconds. Before that, the subscription is closed, so that its replication
// point is free at once.
//
// A client has 10 s to respond to a ping. If the server sent messages before the ping, the client
// has a minute, because it reads the messages first. It gets more time as long as it takes or
// sends data. A client that does not take a frame within a minute is closed, too, and can
// resume from its position.
//
// # What it does not do
//
// It has no compression, which would need a megabyte for each connection, and no rate limits.
//
// Reading order: server.go, session.go, subscribe.go, commit.go, consume.go,
// settle.go, working.go, poison_messages.go, accept.go.
package ws
