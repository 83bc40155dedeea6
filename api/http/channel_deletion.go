package httpapi

import (
	"fmt"
	"net/http"

	"leat/api"
	"leat/api/access"
	"leat/eventstore/spec"
	"leat/queries"
)

var planChannelDeletionDoc = operation{
	id: "planChannelDeletion", summary: "List what deleting a channel would affect; changes nothing",
	responses: okResponses[api.ChannelDeletion]("The effects of a deletion now."),
}

func (s *server) planChannelDeletion(c *call) error {
	channel, err := s.Queries.Channel(c.ctx(), c.nameParam())
	if err != nil {
		return err
	}
	dependents, err := s.Queries.Dependents(c.ctx(), channel.ID)
	if err != nil {
		return err
	}
	held := channel.Ready + channel.Delayed + channel.InFlight + channel.Dead + int64(channel.Stream.End-channel.Stream.First)
	needsForce, err := s.Queries.DeletionNeedsForce(c.ctx(), channel.ID, held)
	if err != nil {
		return err
	}
	plan := api.ChannelDeletion{Messages: held, NeedsForce: needsForce, Effects: directEffects(&channel, held)}
	for _, d := range dependents {
		plan.Effects = append(plan.Effects, s.effectOn(c, d))
	}
	return c.respond(http.StatusOK, plan)
}

// directEffects says what a deletion does to a channel's messages and clients. Polls and subscriptions are not registered,
// so it never says that there is no consumer.
func directEffects(channel *queries.ChannelStatus, held int64) (effects []api.DeletionEffect) {
	add := func(kind, format string, args ...any) {
		effects = append(effects, api.DeletionEffect{Kind: kind, Detail: fmt.Sprintf(format, args...)})
	}
	switch channel.Kind {
	case spec.Queue:
		if held > 0 {
			add("messages", "Its messages are removed: %d ready, %d delayed, %d in flight and %d dead. The log keeps their history.",
				channel.Ready, channel.Delayed, channel.InFlight, channel.Dead)
		}
		if channel.Consumers != nil && *channel.Consumers > 0 {
			add("consumers", "Its consumers (%d connected) get an error.", *channel.Consumers)
		} else {
			add("consumers", "Any consumer that polls it gets an error.")
		}
	case spec.Stream:
		if held > 0 {
			add("messages", "Its messages (%d) are removed. The log keeps their history.", held)
		}
		add("consumers", "Any reader of it gets an error.")
	}
	add("publishers", "Publishes to it fail.")
	return effects
}

// dependentKinds has, for each kind of queries.Dependent, what a deletion does to it, and the right that reveals its name.
var dependentKinds = map[string]struct {
	noun, fate string
	need       access.Right
	global     bool // the right is needed on all channels
}{
	"point":       {"replication point", "is deleted too, with its offsets", access.Consume | access.Read, false},
	"link":        {"link", "is deleted too", access.Configure | access.Read, false},
	"schedule":    {"schedule", "is deleted too, and does not return if the channel is declared again", access.Publish | access.Read, false},
	"mirror":      {"mirror", "is deleted too", access.Read, true},
	"relay":       {"relay", "can no longer publish its rows", access.Read, true},
	"deadLetters": {"queue", "stops forwarding its dead letters, and only keeps them", access.OnChannel, false},
	"parking":     {"replication point", "can no longer park a failed message, and stops at it instead", access.Consume | access.Read, false},
	"holding":     {"replication point", "releases its held keys, so their later messages go on without the parked ones, and stops at a failed message", access.Consume | access.Read, false},
}

func (s *server) effectOn(c *call, d queries.Dependent) api.DeletionEffect {
	kind := dependentKinds[d.Kind]
	if d.Kind == "holding" {
		d.Kind = "parking"
	}
	scope := d.Channel
	if kind.global {
		scope = ""
	}
	if !s.hasRight(c, kind.need, scope) {
		return api.DeletionEffect{Kind: d.Kind, Detail: fmt.Sprintf("A %s that you may not see %s.", kind.noun, kind.fate)}
	}
	name := d.Name
	if d.Kind == "parking" {
		name += " of " + d.Channel
	}
	return api.DeletionEffect{Kind: d.Kind, Name: d.Name, Detail: fmt.Sprintf("The %s %s %s.", kind.noun, name, kind.fate)}
}
