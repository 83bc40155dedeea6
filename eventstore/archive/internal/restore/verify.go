package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/verify"
	"leat/eventstore/domain"
)

// A message that was erased after it left the log cannot be verified, because its digests were not kept.
const hasUnverifiableErasureSQL = `-- archive.hasUnverifiableErasure
select exists (
    select
    from leat.events e
    cross join lateral (select (e.headers ->> 'leat-erased')::bigint) h (event)
    where e.position between $1 and $2 and e.kind = 'message.published' and e.payload is null
      and leat_core.has_unsalted_digest(e.position)
      and (h.event between $3 and $4 or exists (
          select from leat.events x
          where x.position = h.event and x.kind = 'message.erased' and x.data ? 'archived' and e.position = any (x.message_ids))))`

const dropSealsSQL = `-- archive.dropSeals
delete from leat.events e
where e.channel_id is null and e.message_ids is not null and e.kind = 'log.sealed' and (e.data ->> 'to')::bigint >= $1`

// verifyFiles fails if Verify does, unless Reseal is set.
func (r *Restore) verifyFiles(ctx context.Context) error {
	v := verify.New(verify.Config{}, r.dir, &r.manifest, r.damagedFiles, func(done int64) { r.config.Progress("verifying files", done, r.eventCount) })
	err := v.Run(ctx)
	r.findGaps(ctx, v)
	_, r.endsBeforeErasure = errors.AsType[*verify.UnrecordedError](err)
	switch {
	case r.damagedFiles.Err() != nil && !r.config.SkipDamaged: // a file has changed since checkFiles
		return r.damagedFiles.Err()
	case err == nil || ctx.Err() != nil:
		r.verifyResult = v.Result
		return ctx.Err()
	case r.config.Reseal:
		r.overriddenFaults = []domain.ChainFault{{From: v.Doubt, To: r.manifest.Last(), Detail: err.Error()}}
		return nil
	case r.endsBeforeErasure:
		return err
	default:
		return fmt.Errorf("events of the archive do not match their seals: %w. To restore it unverified, repeat the command with --reseal", err)
	}
}

// verifyLoadedEvents compares the loaded events with their seals and with the digest in the manifest. That also covers what the files
// do not state, such as the ids of channels.
func (r *Restore) verifyLoadedEvents(ctx context.Context, tx pgx.Tx) error {
	if err := r.applyErasures(ctx, tx); err != nil {
		return err
	}
	if r.endsBeforeErasure {
		r.notef("The archive shows an erasure without its record. Repeat that erasure, which may not have reached all files.")
	}
	if files := r.verifyResult.Unproven; len(files) > 0 {
		r.notef("An earlier release has erased messages in %s, and the archive has no digest of the result.", strings.Join(files, ", "))
	}
	if files := r.verifyResult.UncheckedReceipts; len(files) > 0 {
		r.notef("Only receipts confirm the erasures in %s, and a restore does not check them. Run leat verify --archive with --key.", strings.Join(files, ", "))
	}
	if r.damagedFiles.Err() != nil {
		return r.dropUnverifiableSeals(ctx, tx)
	}
	faults, err := r.findChainFaults(ctx, tx)
	if first := r.manifest.Files[0]; err == nil && first.Kept() {
		var earlier []domain.ChainFault
		earlier, err = eventstore.ImportKeptTx(ctx, tx, first.Seal)
		faults = slices.Concat(earlier, faults)
	}
	onlyErased := len(faults) == 0 && r.endsBeforeErasure
	if len(faults) == 0 { // fall back to the faults found in the files, which locate a change less precisely
		faults = r.overriddenFaults
	}
	if err != nil || len(faults) == 0 {
		return err
	}
	why := "have a message that was erased only in the archive"
	for _, f := range faults {
		var unprovable bool
		if err := tx.QueryRow(ctx, hasUnverifiableErasureSQL, f.From, f.To, r.manifest.Last()+1, r.manifest.LastErasure()).Scan(&unprovable); err != nil {
			return err
		}
		if unprovable {
			continue
		}
		why = "do not match their seal"
		if r.config.Reseal {
			break
		}
		cause := "The archive was changed"
		if len(r.guessedChannels) > 0 {
			cause += ", or an earlier release wrote it and its channel ids cannot be derived"
		}
		return fmt.Errorf("positions %d to %d %s: %s. %s. To restore it unverified, repeat the command with --reseal", f.From, f.To, why, f.Detail, cause)
	}
	if onlyErased {
		why = "have erased fields that cannot be verified"
	}
	r.notef("Positions %d to %d %s. The seals from there on were dropped, so later digests no longer verify. Start a new archive.", faults[0].From, faults[0].To, why)
	if len(r.guessedChannels) > 0 {
		r.notef("The ids of %d channels are unconfirmed. Check deadLetterTo in all policies.", len(r.guessedChannels))
	}
	if _, err := tx.Exec(ctx, dropSealsSQL, faults[0].From); err != nil {
		return err
	}
	return r.dropSegments(ctx, tx, faults[0].From)
}

// findChainFaults verifies the restored log's hash chain, and returns the mismatches. It computes digests in the storage format
// of the release that started the archive. If the events do not reveal that format, it tries both.
func (r *Restore) findChainFaults(ctx context.Context, tx pgx.Tx) ([]domain.ChainFault, error) {
	begin, end := r.result.From-1, r.manifest.End()
	current := eventstore.ImportedLog{
		Begin: domain.ChainPoint{To: begin, Digest: r.manifest.Files[0].Previous}, End: end, Guessed: r.guessedChannels,
		SealEnds: r.manifest.Files[len(r.manifest.Files)-1].SealEnds, Seals: r.tailSeals,
		Progress: func(to domain.Position) { r.config.Progress("verifying", int64(to-begin), int64(end.To-begin)) },
	}
	format1 := current
	format1.Format1End = cmp.Or(r.survey.Current, end.Seal)
	if r.survey.Format == 1 {
		return format1.VerifyTx(ctx, tx)
	}
	if begin > 0 {
		for _, log := range []eventstore.ImportedLog{current, format1} {
			if intact, err := verifyInSavepoint(ctx, tx, &log); intact || err != nil {
				return nil, err
			}
		}
	}
	return current.VerifyTx(ctx, tx)
}

// verifyInSavepoint runs a verification, and rolls back its changes if it finds a fault.
func verifyInSavepoint(ctx context.Context, tx pgx.Tx, log *eventstore.ImportedLog) (intact bool, err error) {
	savepoint, err := tx.Begin(ctx)
	if err != nil {
		return false, err
	}
	if faults, err := log.VerifyTx(ctx, savepoint); err != nil || len(faults) > 0 {
		return false, cmp.Or(err, savepoint.Rollback(ctx))
	}
	return true, savepoint.Commit(ctx)
}

// unappliedErasuresSQL returns the events with unapplied erasures: erased messages that still have a payload, and events edited
// by erasures after $1.
const unappliedErasuresSQL = `-- archive.unappliedErasures
select e.position
from leat.events x, unnest(x.message_ids) i (id), leat.events e
where x.kind = 'message.erased' and leat_core.is_rare(x.kind, x.data) and e.position = i.id and e.payload is not null
union
select d.position from leat_core.edited_events($1) d`

const erasePayloadsSQL = `-- archive.erasePayloads
with erased as (
    update leat.events e
    set payload = null, headers = jsonb_build_object('leat-erased', x.position)
    from leat.events x, unnest(x.message_ids) i (id)
    where x.kind = 'message.erased' and leat_core.is_rare(x.kind, x.data) and e.position = i.id and e.payload is not null
    returning x.data ? 'archived' as archived
)
select count(*) from erased where archived`

const applyEditsSQL = `-- archive.applyEdits
select leat_core.apply_edits(x.position)
from (
    select x.position from leat.events x
    where x.kind = 'message.erased' and leat_core.is_rare(x.kind, x.data) and x.position > $1 and x.data ? 'edits'
    order by x.position
) x`

// applyErasures applies the erasures that an interrupted leat archive run did not apply to the files.
func (r *Restore) applyErasures(ctx context.Context, tx pgx.Tx) error {
	rows, _ := tx.Query(ctx, unappliedErasuresSQL, r.manifest.Erased)
	positions, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
	if err != nil || len(positions) == 0 {
		return err
	}
	redaction, err := eventstore.BeginRedaction(ctx, tx, positions)
	if err != nil {
		return err
	}
	var unplanned int64
	if err := tx.QueryRow(ctx, erasePayloadsSQL).Scan(&unplanned); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, applyEditsSQL, r.manifest.Erased); err != nil {
		return err
	}
	if unplanned > 0 {
		r.notef("The erasure of %d messages in the archive was interrupted, so their keys and failures are back. Run leat erase --archive.", unplanned)
	}
	return redaction.Finish(ctx, "leat")
}
