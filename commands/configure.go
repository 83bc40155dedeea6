package commands

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/configure"
	"leat/eventstore/spec"
)

// Configure plans a configuration, or applies it atomically. With req.Once, a file that a later one has superseded is
// skipped, unless req.Replaces names the later one. The second result is then the catalog with that later configuration.
func (b Broker) Configure(ctx context.Context, req ConfigureRequest) (plan spec.Plan, instead *spec.Catalog, err error) {
	return configure.Run(ctx, b.Declarations, b.usageTracker, req)
}

// ConfigureTx is Configure within a transaction of the caller.
func (b Broker) ConfigureTx(ctx context.Context, tx pgx.Tx, req ConfigureRequest) (plan spec.Plan, instead *spec.Catalog, err error) {
	return configure.Run(ctx, catalog.InTx(b.Declarations, tx), b.usageTracker, req)
}

// Amend calls edit with the current configuration, and applies the partial configuration that it returns. The change is
// not recorded as an applied configuration file. Amend uses only req.Reader, req.Actor and req.Force.
func (b Broker) Amend(ctx context.Context, req ConfigureRequest, edit func(spec.Configuration) (spec.Configuration, error)) error {
	return configure.Amend(ctx, b.Declarations, req, edit)
}

// DeleteVHost deletes an AMQP virtual host with its permissions, its policies and the channels explicitly assigned to
// it, even if they hold messages. After an error, some channels may already be deleted. It returns not_found if there
// is nothing to delete, and channel_in_use if a channel belongs to the virtual host only implicitly. It uses only
// req.Reader and req.Actor.
func (b Broker) DeleteVHost(ctx context.Context, req ConfigureRequest, name string) error {
	return configure.DeleteVHost(ctx, b.Declarations, req, name)
}

// Export returns the catalog as a configuration. It includes users and virtual hosts only if access is true.
func Export(c spec.Catalog, access bool) spec.Configuration { return configure.Export(c, access) }

// Drift counts the objects that differ from the configuration applied last. It returns nil if there is none.
func Drift(c spec.Catalog) (*spec.Applied, error) { return configure.Drift(c) }

// ConfigurationDigest identifies the content of a file.
func ConfigurationDigest(file spec.Configuration) string { return configure.Digest(file) }

// IsLastApplied reports whether file is the configuration that was applied last.
func IsLastApplied(c spec.Catalog, file spec.Configuration) bool {
	return configure.IsLastApplied(c, file)
}

// IsSupersededAtStartup reports whether file was applied before, and the one in effect is another that only a starting broker has
// applied.
func IsSupersededAtStartup(c spec.Catalog, file spec.Configuration) bool {
	return configure.IsSupersededAtStartup(c, file)
}

// NotInEffect returns what file would change or no longer lists, unless it is the configuration that was applied last.
func NotInEffect(c spec.Catalog, file spec.Configuration) ([]spec.Change, error) {
	return configure.NotInEffect(c, file)
}

// ChannelSpecOf converts the JSON form of a channel.
func ChannelSpecOf(name string, s spec.ChannelSpec) (ChannelSpec, error) {
	return configure.ChannelSpec(name, s)
}

// RelaySpecOf converts the JSON form of a relay.
func RelaySpecOf(name string, s spec.RelaySpec) (RelaySpec, error) {
	return configure.RelaySpec(name, s)
}

// MirrorSpecOf converts the JSON form of a mirror.
func MirrorSpecOf(name string, s spec.MirrorSpec) (MirrorSpec, error) {
	return configure.MirrorSpec(name, s)
}

// ScheduleSpecOf converts the JSON form of a schedule.
func ScheduleSpecOf(name string, s spec.ScheduleSpec) (ScheduleSpec, error) {
	return configure.ScheduleSpec(name, s)
}

// InPolicy rewrites the policy field names in an error as JSON paths, such as policy.lease.
func InPolicy(err error) error { return configure.InPolicy(err) }
