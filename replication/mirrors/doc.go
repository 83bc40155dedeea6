// Package mirrors copies streams, and the log, to NATS JetStream and Kafka.
//
//	stream, log ─▶ source ─▶ worker, one per mirror ─▶ target: nats.go, kafka.go
//	                            └─ checkpoint, once a second
//
// docs/guides/mirrors.md has the guarantees. docs/reference/mirrors.md has the format of messages, and what happens
// when a target loses some.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # How it works
//
// The broker that started last runs the mirrors. Two brokers may overlap briefly, and the target then fences the older
// writer: NATS by the expected sequence of each message, Kafka by the transactional id.
//
// After any error, the worker reconnects and resumes after the target's last message. The checkpoint pairs a place in the
// source with the target's end at that time. It reveals a target that has become shorter, and replaces a last message that
// has expired. Nothing counts as copied without evidence: when in doubt, the worker copies again or stops.
//
// A restored copy of the database has the mirrors of its original. A target cannot show that the original has stopped,
// because an idle writer looks the same. So until a takeover, a copy writes only to targets that it has begun itself.
// But a target can show that the database is a copy, by holding a message that the log lacks (checkTargetAhead).
//
// Reading order: mirrors.go, worker.go, checkpoint.go, resume.go, source.go, target.go, headers.go, nats.go, nats_tail.go,
// kafka.go, kafka_login.go, kafka_tail.go, kafka_settings.go.
package mirrors
