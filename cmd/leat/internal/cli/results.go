package cli

import (
	"reflect"

	"leat/api"
	"leat/eventstore/archive"
	"leat/eventstore/evidence"
)

// result is a type that a command prints with -o json.
type result struct {
	goType reflect.Type
	items  string // for a list result, the field that holds the items
}

func objectOf[T any]() []result { return listOf[T]("") }

func listOf[T any](items string) []result { return []result{{reflect.TypeFor[T](), items}} }

// results has what each command prints, so that --field can be checked before the command runs. nil: the output has no fields.
var results = func() map[string][]result {
	all := map[string][]result{}
	add := func(r []result, commands ...string) {
		for _, name := range commands {
			all[name] = append(all[name], r...)
		}
	}
	add(nil, "serve", "openapi", "channel delete", "link delete", "point delete", "relay delete", "mirror stop", "schedule delete",
		"user delete", "token revoke", "config schema", "log checkpoint", "log key",
		"signing-key create", "signing-key show", "signing-key rotate", "signing-key retire", "sandbox")

	add(listOf[api.PublishResult]("messages"), "publish")
	add(listOf[api.PollResult]("deliveries"), "poll")
	add(objectOf[api.Delivery](), "consume")
	add(objectOf[api.StreamMessage](), "tail")
	add(objectOf[api.SettleResult](), "ack", "nack", "extend", "release")
	add(objectOf[api.RelieveResult](), "release", "disconnect")
	add(objectOf[api.TransactionResult](), "transact")
	add(objectOf[api.WaitingMessage](), "alter")
	add(objectOf[api.CancelResult](), "cancel")
	add(objectOf[api.PurgeResult](), "purge")

	add(objectOf[api.Channel](), "channel show", "channel declare", "channel alter", "pause", "resume")
	add(listOf[api.ChannelList]("channels"), "channel list")
	add(objectOf[api.Link](), "link declare", "link show", "link alter", "link enable", "link disable")
	add(listOf[api.LinkPage]("links"), "link list")
	add(objectOf[api.Point](), "point show", "point create", "point commit", "point reset", "point skip", "point alter", "point wait", "pause", "resume")
	add(listOf[api.PointPage]("points"), "point list")
	add(objectOf[api.PointOutcome](), "point fail")
	add(objectOf[api.Relay](), "relay declare", "relay show", "relay skip")
	add(listOf[api.RelayList]("relays"), "relay list")
	add(objectOf[api.Mirror](), "mirror declare", "mirror show", "mirror skip")
	add(listOf[api.MirrorList]("mirrors"), "mirror list")
	add(objectOf[api.Schedule](), "schedule declare", "schedule show")
	add(objectOf[api.Published](), "schedule run")
	add(listOf[api.ScheduleList]("schedules"), "schedule list")
	add(listOf[api.Plan]("changes"), "config plan", "config apply")
	add(objectOf[api.Configuration](), "config export", "config import")
	add(listOf[api.RevisionPage]("revisions"), "config history")

	add(listOf[api.MessagePage]("messages"), "peek")
	add(listOf[api.StreamPage]("messages"), "peek")
	add(objectOf[api.StoredMessage](), "message")
	add(listOf[api.Found]("messages"), "find")
	add(listOf[api.Lineage]("messages"), "trace")
	add(listOf[api.Flow]("messages"), "trace")
	add(listOf[api.KeyHeadPage]("keys"), "key list")
	add(objectOf[api.KeyPage](), "key show")
	add(objectOf[api.Event](), "log")
	add(listOf[api.StatisticsList]("statistics"), "stats")
	add(listOf[api.ConsumerList]("consumers"), "consumers")
	add(listOf[api.FailureList]("failures"), "failures")

	add(listOf[api.DeadLetterGroups]("groups"), "dead-letters count")
	add(listOf[api.DeadLetterPage]("deadLetters"), "dead-letters list")
	add(objectOf[api.RecoverResult](), "dead-letters recover")
	add(objectOf[api.CorrectResult](), "dead-letters correct")
	add(objectOf[api.PurgeDeadLettersResult](), "dead-letters purge")
	add(listOf[api.CircuitPage]("circuits"), "circuit list")
	add(objectOf[api.CircuitResult](), "circuit open", "circuit close")
	add(objectOf[api.Republish](), "republish start", "republish resume")
	add(listOf[api.RepublishPage]("republishes"), "republish list")

	add(objectOf[api.User](), "user create", "user alter", "user show")
	add(objectOf[api.Session](), "user show")
	add(listOf[api.UserList]("users"), "user list")
	add(objectOf[api.Token](), "token create")
	add(listOf[api.TokenList]("tokens"), "token list")

	add(nil, "context unset", "context delete")
	add(objectOf[contextInfo](), "context save", "context use", "context show")
	add(listOf[contextList]("contexts"), "context list")

	add(objectOf[api.Status](), "status")
	add(objectOf[versionResult](), "version")
	add(objectOf[api.Readiness](), "ready")
	add(objectOf[api.Examination](), "doctor")
	add(objectOf[migration](), "migrate")
	add(objectOf[api.RebuildResult](), "rebuild")
	add(listOf[api.ProjectionList]("projections"), "projection list")
	add(objectOf[api.ProjectionResult](), "projection stop", "projection start", "projection rebuild", "projection retry", "projection skip")
	add(objectOf[benchReport](), "bench", "bench publish", "bench consume", "bench both", "bench latency", "bench stream")

	add(listOf[api.Log]("partitions"), "log partitions")
	add(objectOf[api.LogIdentity](), "log name")
	add(objectOf[api.SealResult](), "log seal")
	add(objectOf[archive.Manifest](), "archive")
	add(objectOf[archive.Restored](), "restore")
	add(objectOf[api.Erasure](), "erase")
	add(objectOf[api.Reconciliation](), "reconcile")
	add(objectOf[api.VerifyResult](), "verify")
	add(objectOf[chainResult](), "verify")
	add(objectOf[evidence.Verified](), "verify")
	add(objectOf[evidence.VerifiedFlow](), "verify")
	add(objectOf[archive.Verified](), "verify")
	return all
}()
