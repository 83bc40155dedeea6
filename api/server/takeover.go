package server

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
)

// takeOver lets a restored database replace its original. First it repeats the erasures and revocations that the restore has
// undone, so that the mirrors, which then continue, send no erased message.
//
// Each step finds out by itself what is left to do, so an interrupted takeover can be repeated. The revocations may include the
// caller's own credentials. So they follow the erasures, which take longest, and from then on the caller cannot interrupt it.
func (b *broker) takeOver(ctx context.Context, actor string, config Config) (api.Takeover, error) {
	result := api.Takeover{Archives: []api.TakeoverArchive{}, Erased: []domain.MessageID{}, Revocations: []api.RevokedAccess{}}
	lost, err := archive.FindLost(ctx, b.pool, config.Archive)
	if err != nil {
		return result, err
	}
	for _, a := range lost.Archives {
		result.Archives = append(result.Archives, api.TakeoverArchive{Location: a.Location, Until: a.Until.UTC()})
	}
	nightly, err := b.store.NightlyArchives(ctx)
	if err != nil {
		return result, err
	}
	for _, a := range nightly {
		result.NightlyArchives = append(result.NightlyArchives, a.Location)
	}
	result.NightlyArchives = slices.Compact(result.NightlyArchives)
	result.Schedules = lost.Schedules
	for _, failure := range lost.Failures {
		result.Failures = append(result.Failures, "Erased messages and revoked access may be back: "+failure.Error())
	}
	if err := b.eraseAgain(ctx, actor, lost.Messages, &result); ctx.Err() != nil {
		return result, ctx.Err()
	} else if err != nil {
		result.Failures = append(result.Failures, "Some erased messages are back: "+err.Error())
	}

	ctx = context.WithoutCancel(ctx)
	revoked, err := b.commands.RevokeAgain(ctx, actor, lost.Access)
	if err != nil {
		return result, err
	}
	for _, r := range revoked {
		result.Revocations = append(result.Revocations, api.RevokedAccess(r))
	}
	failure := b.store.TakeOverArchive(ctx)
	if errors.Is(failure, &domain.Error{Code: domain.NotFound}) { // then there was no archive to read either
		return result, failure
	}
	if result.NewToken, err = b.admitAnAdmin(ctx, config.TokenFile); err != nil {
		result.Failures = append(result.Failures, "If no administrator can log in, run leat token recover: "+err.Error())
	}
	return result, failure
}

// eraseAgain erases messages in the log, and adds them to the result. The archive that records their erasure needs no other.
func (b *broker) eraseAgain(ctx context.Context, actor string, all []domain.MessageID, result *api.Takeover) error {
	for ids := range slices.Chunk(all, commands.MaxMessageIDs) {
		progress.Report(ctx, progress.Step{Name: "erasing", Done: int64(len(result.Erased)), Total: int64(len(all))})
		if _, err := b.commands.Erase(ctx, commands.EraseRequest{IDs: ids, Actor: actor, Reason: "the archive records the erasure", LogOnly: true}); err != nil {
			return err
		}
		result.Erased = append(result.Erased, ids...)
	}
	return nil
}

const requireAdminSQL = `-- server.requireAdmin
select leat_core.require_admin() from leat.access a where a.had_users`

// admitAnAdmin writes a new token to a file if no administrator can log in, and otherwise returns nil. The response must not
// have the token, because the caller may be an operator, or have just been locked out.
func (b *broker) admitAnAdmin(ctx context.Context, file string) (*api.TokenFile, error) {
	_, err := b.pool.Exec(ctx, requireAdminSQL)
	if refusal, ok := errors.AsType[*pgconn.PgError](err); !ok || refusal.Code != "LE103" {
		return nil, eventstore.FromPg(err)
	}
	secret := commands.NewSecret()
	if file, err = filepath.Abs(file); err == nil {
		err = writeNewToken(file, secret)
	}
	if err != nil {
		return nil, fmt.Errorf("write a new token: %w", err)
	}
	token, err := grantAdminToken(ctx, b.pool, secret, "takeover")
	if err != nil {
		return nil, err
	}
	b.logger.Warn("no administrator could log in after the takeover, so a new token was written to a file", "user", token.User, "file", file)
	return &api.TokenFile{User: token.User, File: file}, nil
}
