package commands

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/schedule"
)

// Declarations changes the catalog. [Broker] embeds it, and so has these methods:
//
//	channels   DeclareChannel, AlterChannel, DeleteChannel
//	links      DeclareLink, AlterLink, DeleteLink
//	schedules  DeclareSchedule, PauseSchedule, DeleteSchedule
//	relays     DeclareRelay, SkipRelay, DeleteRelay
//	mirrors    DeclareMirror, SkipMirror, DeleteMirror
//	users      CreateUser, AlterUser, DeleteUser, CreateToken, RevokeToken
//	several    Change: a list of changes with preconditions
//
// Each call is one durable transaction, except within [Broker.Together]. Broker documents the methods for channels and
// links.
type Declarations = catalog.Declarations

// Change is one step of a catalog command, such as DeclareChannel or DeleteLink.
type Change = catalog.Change

// Changed is the result of a Change.
type Changed = catalog.Changed

// Precondition lists conditions that a channel must meet. They are checked under the channel's lock, after uncommitted
// publishes have finished. The zero value always passes.
type Precondition = catalog.Precondition

// DeclareChannel is a Change that declares a channel, like Declarations.DeclareChannel.
type DeclareChannel = catalog.DeclareChannel

// RequireChannel is a Change that only checks a precondition, and keeps the channel from being
// altered or deleted until the command ends.
type RequireChannel = catalog.RequireChannel

// RequireVHost is a Change that fails with the error code busy unless a virtual host is still at the given revision. An
// undeclared virtual host has revision 0.
type RequireVHost = catalog.RequireVHost

// AlterChannel is a Change that alters a channel's policy, like Declarations.AlterChannel.
type AlterChannel = catalog.AlterChannel

// DeleteChannel is a Change that deletes a channel, like Declarations.DeleteChannel.
type DeleteChannel = catalog.DeleteChannel

// DeclareLink is a Change that declares a link, like Declarations.DeclareLink.
type DeclareLink = catalog.DeclareLink

// AlterLink is a Change that alters a link, like Declarations.AlterLink.
type AlterLink = catalog.AlterLink

// DeleteLink is a Change that deletes a link, like Declarations.DeleteLink.
type DeleteLink = catalog.DeleteLink

// Channel is a declared channel.
type Channel = catalog.Channel

// ChannelSpec declares a channel. Settings that Policy leaves out have their defaults.
type ChannelSpec = catalog.ChannelSpec

// Link sends copies of messages from one channel to another.
type Link = catalog.Link

// LinkPatch changes settings of a link. A nil field changes nothing.
type LinkPatch = catalog.LinkPatch

// ScheduleSpec declares a schedule. A schedule publishes a new message whenever it is due, exactly once.
type ScheduleSpec = catalog.ScheduleSpec

// RelaySpec declares a relay. A relay publishes each row of a table of Watermill's SQL
// publisher to a channel, exactly once.
type RelaySpec = catalog.RelaySpec

// MirrorSpec declares a mirror. A mirror copies each message of a stream, or each event of the
// log, to another broker.
type MirrorSpec = catalog.MirrorSpec

// MirrorTarget is a stream of NATS JetStream, or a topic of Kafka.
type MirrorTarget = catalog.MirrorTarget

// UserSpec describes a new user.
type UserSpec = catalog.UserSpec

// UserPatch changes a user. nil keeps a value.
type UserPatch = catalog.UserPatch

// TokenSpec describes a new token.
type TokenSpec = catalog.TokenSpec

// RelayEvery is the default time between two reads of a relay's table.
const RelayEvery = catalog.RelayEvery

// MirrorVariable is the required prefix of environment variables that hold mirror passwords.
const MirrorVariable = catalog.MirrorVariable

// ParseMirrorTarget parses a URL such as nats://host:4222/STREAM or kafka+tls://a:9092,b:9092/topic.
func ParseMirrorTarget(url string) (MirrorTarget, error) { return catalog.ParseMirrorTarget(url) }

// Together runs f in one transaction, during which nobody else can declare or delete channels, links or relays. A
// rejected change rolls back only itself, so f can decide whether to keep the others. If f returns an error, all
// changes are rolled back.
func (b Broker) Together(ctx context.Context, f func(tx pgx.Tx, d Declarations) error) error {
	return catalog.Together(ctx, b.Declarations, f)
}

// NextRuns returns the next n times at which a schedule is due, from the first one on.
func NextRuns(cron, zone string, first time.Time, n int) ([]time.Time, error) {
	at, err := schedule.Parse(cron, zone)
	if err != nil {
		return nil, err
	}
	return at.Runs(first, n), nil
}
