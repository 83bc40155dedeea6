// Package invariants checks an event log against what users assume of a queue. It knows only the documented meaning of
// events, and shares no logic with the queue engine or the model test, so that it does not repeat their mistakes. It is
// under testdata so that tests of any folder can import it, without making it a part of Leat's API.
//
// An action is "by hand" if its actor is not leat. A dead letter is "held" if its reason is circuit_open. It is "skipped"
// once its circuit is closed by hand without it, or once its key has an ack while no circuit is open. So is one that
// expires under skipExpired, or that had expired when an operator closed its circuit.
//
//  1. Never early. No message is delivered before the due time of its publish, or of its last retry, snooze or
//     reschedule. A recovery by hand removes that time, unless the message was held. So does a correction.
//  2. Never late. No message is delivered after its expiry, or expires before then or before it is first due. A recovery
//     by hand sets a new expiry, but closing a circuit leaves that of a held message, unless it is to renew it.
//  3. A key's order. A FIFO message is delivered only if each earlier one of its key is gone, skipped or in the same
//     delivery. It may also pass a dead letter below the circuit's threshold, or with circuits off, and a failed one whose
//     TTL has ended before its probe, unless an expiry blocks the key. A correction has the place of its dead letter. Only a
//     message that is recovered by ID may pass those that were dead or in flight at that time.
//  4. Decisions last. Nothing happens to a message that is gone. Leat recovers no skipped, expired or non-retryable dead
//     letter. A circuit that was opened by hand stays open until it is closed by hand. No failure opens a closed circuit
//     while circuits are off.
//  5. One failure, one forward. A failed message makes one copy in deadLetterTo, and a held one makes none. A recovery
//     by hand starts again, and so does opening or closing the circuit by hand during a probe.
//  6. Identity survives. A copy has the origin of its parent.
//  7. A pause delivers nothing.
//  8. Limits hold. Neither a publish nor a circuit overfills a queue, apart from the circuit's one trial message. Only a
//     publish or a new limit evicts. Messages under a lease stay within keyConcurrency.
//  9. Fair attempts. A message first dies as retries_exhausted only after maxDeliveries attempts. Retention removes no
//     held message while its circuit is open.
//  10. Counts add up. Each event finds its messages in a state that allows it.
//  11. Nothing is stuck. A healthy consumer gets every message that does not have to wait for an operator.
//  12. A dead letter stays until an operator, a delivery or its retention removes it, or a forward without deadLetterKeep.
//     Only a held one may also leave by its TTL, or by a cancellation or purge of waiting messages.
//  13. Reports are true. The result of closing a circuit, and the kinds of dead letters, agree with the log.
//  14. A return takes a waiting copy whose forward removed the dead letter, and makes one message with that one's queue and key.
//     A move may undo several forwards, and then the same goes for each.
//     A move may choose the queue. It may also take a message that was no dead letter, which keeps its key.
//
// The checker takes the order of positions for the order of commits. So a test that pauses or limits a queue, or corrects
// dead letters, has to make one call at a time. It may keep a publish open, if it reports that with CommittedLate.
package invariants
