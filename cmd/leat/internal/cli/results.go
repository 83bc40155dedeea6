package cli

import (
	"reflect"

	"leat/api"
	"leat/cmd/leat/internal/outbox"
	"leat/eventstore/archive"
	"leat/eventstore/evidence"
)

// resultType is a type that a command prints with -o json.
type resultType struct {
	goType     reflect.Type
	itemsField string // for a list result, the field that holds the items
}

func objectResult[T any]() []resultType { return listResult[T]("") }

func listResult[T any](items string) []resultType { return []resultType{{reflect.TypeFor[T](), items}} }

// resultTypesByCommand has what each command prints, so that --field can be checked before the command runs. nil: the output has no fields.
var resultTypesByCommand = func() map[string][]resultType {
	all := map[string][]resultType{}
	add := func(r []resultType, commands ...string) {
		for _, name := range commands {
			all[name] = append(all[name], r...)
		}
	}
	add(nil, "serve", "openapi", "channel delete", "link delete", "point delete", "relay delete", "mirror stop", "schedule delete",
		"user delete", "token revoke", "config schema", "log checkpoint", "log key",
		"signing-key create", "signing-key show", "signing-key rotate", "signing-key retire", "sandbox", "outbox sql", "outbox run")

	add(listResult[api.PublishResult]("messages"), "publish")
	add(listResult[api.PollResult]("deliveries"), "poll")
	add(objectResult[api.Delivery](), "consume")
	add(objectResult[api.StreamMessage](), "tail")
	add(objectResult[api.SettleResult](), "ack", "nack", "extend", "release")
	add(objectResult[api.RelieveResult](), "release", "disconnect")
	add(objectResult[api.TransactionResult](), "transact")
	add(objectResult[api.WaitingMessage](), "alter")
	add(objectResult[api.CancelResult](), "cancel")
	add(objectResult[api.RetryNowResult](), "retry")
	add(objectResult[api.PurgeResult](), "purge")

	add(objectResult[api.Channel](), "channel show", "channel declare", "channel alter", "pause", "resume")
	add(listResult[api.ChannelList]("channels"), "channel list")
	add(objectResult[api.Link](), "link declare", "link show", "link alter", "link enable", "link disable")
	add(listResult[api.LinkPage]("links"), "link list")
	add(objectResult[api.Point](), "point show", "point create", "point commit", "point reset", "point skip", "point alter", "point wait", "pause", "resume")
	add(listResult[api.PointPage]("points"), "point list")
	add(objectResult[api.PointOutcome](), "point fail")
	add(objectResult[api.Relay](), "relay declare", "relay show", "relay skip")
	add(listResult[api.RelayList]("relays"), "relay list")
	add(objectResult[outbox.Status](), "outbox status")
	add(objectResult[outbox.Skipped](), "outbox skip")
	add(objectResult[outbox.Sent](), "outbox send")
	add(objectResult[api.Mirror](), "mirror declare", "mirror show", "mirror skip")
	add(listResult[api.MirrorList]("mirrors"), "mirror list")
	add(objectResult[api.Schedule](), "schedule declare", "schedule show", "schedule pause", "schedule resume")
	add(objectResult[api.Published](), "schedule run")
	add(listResult[api.ScheduleList]("schedules"), "schedule list")
	add(listResult[api.Plan]("changes"), "config plan", "config apply")
	add(objectResult[api.Configuration](), "config export", "config import")
	add(listResult[api.RevisionPage]("revisions"), "config history")

	add(listResult[api.MessagePage]("messages"), "peek")
	add(listResult[api.StreamPage]("messages"), "peek")
	add(objectResult[api.StoredMessage](), "message")
	add(listResult[api.Found]("messages"), "find")
	add(listResult[api.Lineage]("messages"), "trace")
	add(listResult[api.Flow]("messages"), "trace")
	add(listResult[api.KeyHeadPage]("keys"), "key list")
	add(objectResult[api.KeyPage](), "key show")
	add(objectResult[api.Event](), "log")
	add(listResult[api.StatisticsList]("statistics"), "stats")
	add(listResult[api.ConsumerList]("consumers"), "consumers")
	add(listResult[api.FailureList]("failures"), "failures")

	add(listResult[api.DeadLetterGroups]("groups"), "dead-letters count")
	add(listResult[api.DeadLetterPage]("deadLetters"), "dead-letters list")
	add(objectResult[api.RecoverResult](), "dead-letters recover")
	add(objectResult[api.ReturnResult](), "dead-letters return")
	add(objectResult[api.CorrectResult](), "dead-letters correct")
	add(objectResult[api.PurgeDeadLettersResult](), "dead-letters purge")
	add(listResult[api.CircuitPage]("circuits"), "circuit list")
	add(objectResult[api.CircuitResult](), "circuit open", "circuit close")
	add(objectResult[api.CloseCircuitsResult](), "circuit close")
	add(objectResult[api.Republish](), "republish start", "republish resume")
	add(listResult[api.RepublishPage]("republishes"), "republish list")

	add(objectResult[api.User](), "user create", "user alter", "user show")
	add(objectResult[api.Session](), "user show")
	add(listResult[api.UserList]("users"), "user list")
	add(objectResult[api.Token](), "token create", "token recover")
	add(listResult[api.TokenList]("tokens"), "token list")

	add(nil, "context unset", "context delete")
	add(objectResult[contextInfo](), "context save", "context use", "context show")
	add(listResult[contextList]("contexts"), "context list")

	add(objectResult[api.Status](), "status")
	add(objectResult[versionResult](), "version")
	add(objectResult[api.Readiness](), "ready")
	add(objectResult[api.Examination](), "doctor")
	add(objectResult[migrationResult](), "migrate")
	add(objectResult[api.RebuildResult](), "rebuild")
	add(listResult[api.ProjectionList]("projections"), "projection list")
	add(objectResult[api.ProjectionResult](), "projection stop", "projection start", "projection rebuild", "projection retry", "projection skip")
	add(objectResult[benchReport](), "bench publish", "bench consume", "bench both", "bench latency", "bench stream")

	add(listResult[api.Log]("partitions"), "log partitions")
	add(objectResult[api.LogIdentity](), "log name")
	add(objectResult[api.SealResult](), "log seal")
	add(objectResult[archive.Manifest](), "archive")
	add(objectResult[api.Takeover](), "archive")
	add(objectResult[archive.Restored](), "restore")
	add(objectResult[api.Erasure](), "erase")
	add(objectResult[api.Reconciliation](), "reconcile")
	add(objectResult[api.VerifyResult](), "verify")
	add(objectResult[chainResult](), "verify")
	add(objectResult[evidence.Verified](), "verify")
	add(objectResult[evidence.VerifiedFlow](), "verify")
	add(objectResult[archive.Verified](), "verify")
	return all
}()
