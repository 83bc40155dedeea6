// Package mirrors copies streams, and the log, to NATS JetStream and Kafka.
//
//	stream, log ─▶ source ─▶ worker, one per mirror ─▶ target: nats.go, kafka.go
//	                            └─ checkpoint, once a second
//
// # Guarantees
//
//   - The target gets each message exactly once and in order, even if brokers and nodes of the target are killed
//     (TestMirrorsKilled, in cmd/leat).
//   - A tail that the target has lost is sent again. Where that is impossible, the mirror stops and says why. Copies
//     that have expired or were purged are sent again only on request (TestNATSTargetLosesMessages,
//     TestKafkaTargetLosesMessages).
//   - A message that the target rejects stops the mirror until an operator skips it.
//   - Streams and the log retain what a mirror has yet to copy. Messages that are needed after their removal are counted
//     as lost (TestLostToRetention).
//
// # How it works
//
// The broker that started last runs the mirrors. Two brokers may overlap briefly, and the target then fences the older
// writer: NATS by the expected sequence of each message, Kafka by the transactional id.
//
// After any error, the worker reconnects and resumes after the target's last message. The checkpoint pairs a place in the
// source with the target's end at that time. It reveals a target that has become shorter, and replaces a last message that
// has expired.
//
// # What it does not do
//
// Messages that a restore of the database takes back stay at the target. Their successors have another epoch.
//
// Reading order: mirrors.go, worker.go, checkpoint.go, resume.go, source.go, target.go, headers.go, nats.go, kafka.go,
// kafka_tail.go.
package mirrors
