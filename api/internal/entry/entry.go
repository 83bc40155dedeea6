// Package entry lists the ways in which a request makes a message enter a channel, and the rights that each needs.
// docs/operations/access.md describes the common ones for users, and TestMessagesEnterOnlyByRight_Long tries each way.
//
// A right on a target also covers what others have connected to it: its links, its dead-letter target and its mirrors. A way
// that lasts, such as a link, is checked when it is set up or redirected, and not for each message.
//
// Relays, mirrors, configuration files, and RabbitMQ's policies and definitions are not listed. They need a role that has every
// right on every channel.
package entry

import "leat/api/access"

// Way is a way in which messages enter a target channel. Each of its rights is a set, of which any one suffices.
type Way struct {
	source []access.Right // all are needed on the channel from which the messages come
	target access.Right
}

// ReadSource is the right that a route needs on its source, because whoever may take the messages of its target gets them too.
const ReadSource = access.Consume | access.Read

// The ways.
var (
	// Publish is a new message: alone, in a transaction, by a schedule, or as the first content of a stream.
	Publish = Way{target: access.Publish}
	// Link declares a link, a binding or an alternate exchange, or changes it.
	Link = Way{[]access.Right{access.Configure, ReadSource}, access.Configure}
	// DeadLetter chooses the channel that gets the dead letters of a queue, or their routing key in it.
	DeadLetter = Way{[]access.Right{access.Configure, ReadSource}, access.Configure}
	// Redeclare repeats the declaration of a link or a dead-letter target that exists. It must create and change nothing.
	Redeclare = Way{[]access.Right{access.Configure}, access.Configure}
	// Park chooses the queue in which a replication point parks messages.
	Park = Way{[]access.Right{access.Consume}, access.Publish}
	// Redrive sends dead letters, their corrections, or the messages of an error queue to a channel that the request names.
	Redrive = Way{[]access.Right{access.Recover}, access.Publish}
	// Return sends the messages of an error queue back to the queues that forwarded them. The copies follow no link.
	Return = Way{[]access.Right{access.Recover}, access.Recover}
	// Republish copies past messages into a channel, and along its links.
	Republish = Way{[]access.Right{access.Recover, access.Read}, access.Publish}
	// Recall copies past messages back into their own queue. The copies must follow no link.
	Recall = Way{[]access.Right{access.Recover, access.Read}, access.Recover}
	// Fork creates a stream that begins with the messages of another.
	Fork = Way{[]access.Right{ReadSource}, access.Configure}
)

// Check returns the first error that allow has for a right that the way needs.
func (w Way) Check(allow func(need access.Right, channel string) error, source, target string) error {
	for _, need := range w.source {
		if err := allow(need, source); err != nil {
			return err
		}
	}
	return allow(w.target, target)
}

// Target returns the right that the way needs on its target, for protocols that have further permissions.
func (w Way) Target() access.Right { return w.target }
