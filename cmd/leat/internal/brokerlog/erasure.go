package brokerlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/supervise"
)

// maxMessagesPerRequest is the maximum number of archived messages per request, to stay within the broker's size limit.
const maxMessagesPerRequest = 100_000

// Erasure erases messages from both the log and an archive. Its dry run and its real run send the broker the same plan.
type Erasure struct {
	Send    func(api.EraseRequest) (api.Erasure, error) // sends a request to the broker, and shows its progress
	Waiting func() (done func())                        // shows that the broker is erasing in the archive

	log           Log
	dir           string
	eraser        *archive.Eraser
	plan          *archive.ErasurePlan
	brokerArchive *api.Archive // set if the broker writes this archive, and so also erases in it
	nightlyID     string       // set if the broker knows it as a nightly archive
	selection     archive.Selection
	closed        bool
}

// PlanErasure plans an erasure without changing anything. If list is true, the plan also lists the messages caused by
// the selected ones, even if they are not to be erased. The caller must close the result.
func (l Log) PlanErasure(ctx context.Context, request *api.EraseRequest, dir string, list bool) (*Erasure, error) {
	eraser, err := archive.NewEraser(ctx, l, dir)
	if err != nil {
		return nil, err
	}
	a := &Erasure{log: l, dir: dir, eraser: eraser}
	location, _ := archive.Locate(dir) // NewEraser has checked it
	if status, err := l.Broker.Status(ctx); err == nil && status.Archive != nil && status.Archive.Location == location {
		a.brokerArchive = status.Archive
	}
	if !request.DryRun && a.brokerArchive == nil {
		a.closed, err = eraser.Check(ctx)
	}
	a.selection = archive.Selection{MessageIDs: request.MessageIDs, Channel: request.Channel, RoutingKey: request.RoutingKey, Headers: request.Headers, WithEffects: request.WithEffects}
	if request.WithoutKey {
		a.selection.RoutingKey = new("")
	}
	if err == nil {
		a.nightlyID, err = eraser.NightlyID(ctx, l)
	}
	if err == nil {
		a.plan, err = eraser.Plan(ctx, a.selection, list)
	}
	if err != nil {
		eraser.Close()
		return nil, err
	}
	return a, nil
}

// Close deletes the downloaded files.
func (a *Erasure) Close() { a.eraser.Close() }

// Run erases the plan's messages in the log and then in the archive. A dry run only counts them.
func (a *Erasure) Run(ctx context.Context, request api.EraseRequest) (result api.Erasure, err error) {
	values := erasure.Selection{RoutingKey: request.RoutingKey, Headers: erasure.ParseHeaders(request.Headers)}
	reason := values.Conceal(request.Reason)
	result, err = a.eraseInLog(ctx, request, reason)
	a.omitOwnArchive(&result)
	isNightly := func(r api.Remnant) bool {
		return r.Kind == "archive" && slices.ContainsFunc(result.PendingArchives, func(p api.PendingArchive) bool { return p.Location == r.Name })
	}
	if request.DryRun && a.brokerArchive != nil && result.Remains != nil { // drop the broker's warning that archived messages are not counted: here they are
		result.Remains.Places = slices.DeleteFunc(result.Remains.Places, func(r api.Remnant) bool { return !isNightly(r) })
	}
	if request.DryRun && result.Remains != nil && len(result.Remains.Places) == 0 {
		result.Remains = nil
	}
	if request.DryRun && a.plan.Damaged != nil {
		p, _ := api.ProblemOf(a.plan.Damaged)
		result.Remains = cmp.Or(result.Remains, &api.Remains{})
		result.Remains.Places = append(result.Remains.Places, api.Remnant{Kind: "archive", Detail: p.Detail + " Messages there are not counted, and cannot be erased yet."})
	}
	if versions := (api.Remnant{Kind: "backup", Detail: a.plan.OldVersions}); versions.Detail != "" {
		if result.Remains = cmp.Or(result.Remains, &api.Remains{}); !slices.Contains(result.Remains.Places, versions) {
			result.Remains.Places = append(result.Remains.Places, versions)
		}
	}
	if err != nil || request.DryRun {
		return result, err
	}
	result.Remains = cmp.Or(result.Remains, &api.Remains{Places: []api.Remnant{}})
	result.Remains.Places = slices.DeleteFunc(result.Remains.Places, func(r api.Remnant) bool {
		return r.Kind == "archive" && !a.closed && !isNightly(r) && (a.brokerArchive != nil || r.Name == "") // any other name is that of the continuous archive
	})
	if a.brokerArchive != nil {
		return result, a.awaitArchiveErasure(ctx, result.End)
	}
	left, err := a.eraser.Apply(ctx, a.plan, result.End, reason)
	if errors.Is(err, &domain.Error{Code: domain.ArchiveDamaged}) {
		return result, fmt.Errorf("the erasure is not complete, so repeat it after the repair: %w", err)
	} else if err != nil {
		return result, err
	}
	result.Remains.Places = append(result.Remains.Places, a.archiveRemnants(ctx, left)...)
	return result, archive.FinishErasures(ctx, a.log, a.nightlyID, a.selection, result.End)
}

// omitOwnArchive removes the broker's statement that the erasure has yet to reach this archive, which it does without the broker.
func (a *Erasure) omitOwnArchive(result *api.Erasure) {
	i := slices.IndexFunc(result.PendingArchives, func(p api.PendingArchive) bool { return p.ID == a.nightlyID })
	if i < 0 || result.Remains == nil {
		return
	}
	places := result.Remains.Places
	if j := slices.IndexFunc(places, func(r api.Remnant) bool { return r.Kind == "archive" && r.Name == result.PendingArchives[i].Location }); j >= 0 {
		result.Remains.Places = slices.Delete(places, j, j+1)
	}
	result.PendingArchives = slices.Delete(result.PendingArchives, i, i+1)
}

// eraseInLog erases from the log, or in a dry run counts, the messages that the request selects and those found when
// planning the archive's erasure. Those that do not fit into the request follow in further ones.
func (a *Erasure) eraseInLog(ctx context.Context, request api.EraseRequest, reason string) (result api.Erasure, err error) {
	var (
		lost    int64
		surplus []domain.MessageID
		unsent  []api.ErasureEffect
	)
	for _, m := range a.plan.Messages {
		erased := !m.Effect || request.WithEffects
		if erased && m.Lost {
			lost++
		}
		switch {
		case !erased && !request.DryRun:
		case !m.Foreign && len(request.Archived) < maxMessagesPerRequest:
			request.Archived = append(request.Archived, api.ArchivedMessage{MessageID: m.MessageID, Channel: m.Channel, Effect: m.Effect})
		default:
			if !m.Foreign && erased {
				surplus = append(surplus, m.MessageID)
			}
			if m.Effect && m.Lost {
				unsent = append(unsent, api.ErasureEffect{MessageID: m.MessageID, Channel: m.Channel})
			}
		}
	}
	if result, err = a.Send(request); hasCode(err, domain.ChannelNotFound) && len(a.plan.Messages) > 0 { // a restored database may lack the channel
		result = api.Erasure{Finished: true}
		err = nil
		if i := slices.IndexFunc(request.Archived, func(m api.ArchivedMessage) bool { return !m.Effect }); i >= 0 {
			result, err = a.Send(api.EraseRequest{
				MessageIDs: []domain.MessageID{request.Archived[i].MessageID}, Archived: request.Archived,
				Reason: reason, DryRun: request.DryRun, WithEffects: request.WithEffects,
			})
		}
	}
	if err == nil && !request.DryRun {
		var more api.Erasure
		more, err = a.log.eraseAll(ctx, surplus, reason)
		result.Messages += more.Messages
		result.Snapshots += more.Snapshots
		result.Purged += more.Purged
	}
	result.Archived = max(result.Archived, lost)
	if unsent != nil || a.plan.Truncated && (request.DryRun || request.WithEffects) {
		all := cmp.Or(result.Effects, &api.ErasureEffects{Messages: []api.ErasureEffect{}, Complete: true})
		all.Count += int64(len(unsent))
		all.Complete = all.Complete && !a.plan.Truncated
		result.Effects = all
		all.Messages = append(all.Messages, unsent[:min(len(unsent), max(0, 1000-len(all.Messages)))]...)
	}
	return result, err
}

// archiveRemnants lists what the erasure has left in the archive.
func (a *Erasure) archiveRemnants(ctx context.Context, left archive.Leftovers) (places []api.Remnant) {
	if left.Unsigned {
		places = append(places, api.Remnant{Kind: "seal", Name: "receipts", Detail: "The broker has no signing key, so the archive " +
			"no longer verifies against one. Start it with the key, and repeat the command."})
	}
	if a.closed {
		if revived, err := archive.FindRevived(ctx, a.log, a.dir); err != nil { // not fatal: this check concerns only earlier erasures, undone by a restore
			places = append(places, api.Remnant{Kind: "backup", Detail: fmt.Sprintf(
				"The log may have messages that the archive records as erased. The check has failed: %v", err)})
		} else if revived.Intact > 0 {
			places = append(places, api.Remnant{Kind: "backup", Detail: fmt.Sprintf(
				"The log has %d messages that the archive records as erased. Run leat erase with --archive alone.", revived.Intact)})
		}
	}
	for _, field := range left.Sealed {
		places = append(places, api.Remnant{
			Kind: "seal", Name: field, Detail: fmt.Sprintf("Some %s stay in the archive, because a seal of an earlier release covers them.", field),
		})
	}
	return places
}

// awaitArchiveErasure waits until the broker has applied an erasure to its archive. end is where the log ended when the erasure
// began.
func (a *Erasure) awaitArchiveErasure(ctx context.Context, end domain.Position) error {
	if err := a.awaitArchiver(ctx, end); err != nil {
		return fmt.Errorf("the messages are erased in the log, but not yet in the archive: %w", err)
	}
	// The local directory may be a different archive with the same path as the broker's.
	n, err := a.eraser.Unerased(ctx, a.plan)
	if err == nil && n > 0 {
		err = fmt.Errorf("%s still has %d of the messages: if it is another archive than the broker's, give it another name, and repeat the command", a.dir, n)
	}
	return err
}

// archiverErrorGrace is how long an erasure tolerates an archiver error that predates it, and so may be stale. It is longer
// than the archiver's retry backoff.
const archiverErrorGrace = 3 * time.Minute

func (a *Erasure) awaitArchiver(ctx context.Context, end domain.Position) error {
	defer a.Waiting()()
	for began := time.Now(); supervise.Sleep(ctx, 500*time.Millisecond); {
		status, err := a.log.Broker.Status(ctx)
		switch own := status.Archive; {
		case err != nil:
			return err
		case own == nil:
			return errors.New("the broker has stopped archiving: repeat the command")
		case own.PendingErasures == 0, own.LastErasureEnd > 0 && own.LastErasureEnd < end:
			return nil
		case own.NeedsTakeover:
			return fmt.Errorf("the broker's database is a copy of the one that writes %s: if it replaces the original, run leat archive --takeover", own.Location)
		case own.Failure != "" && (own.Failure != a.brokerArchive.Failure || time.Since(began) > archiverErrorGrace):
			return fmt.Errorf("%s. The broker tries again", own.Failure)
		}
	}
	return ctx.Err()
}

// EraseRevived repeats in the log the erasures that an archive records.
func (l Log) EraseRevived(ctx context.Context, found archive.Revived, reason string) (api.Erasure, error) {
	sum, err := l.eraseAll(ctx, found.Messages, cmp.Or(reason, "the archive records the erasure"))
	sum.Finished = err == nil
	sum.Remains = cmp.Or(sum.Remains, &api.Remains{Places: []api.Remnant{}})
	sum.Remains.Places = slices.DeleteFunc(sum.Remains.Places, func(r api.Remnant) bool { return r.Kind == "archive" })
	for _, name := range found.Schedules {
		sum.Remains.Places = append(sum.Remains.Places, api.Remnant{Kind: "schedule", Name: name, Detail: fmt.Sprintf(
			"The archive records a message of schedule %q as erased. Delete the schedule, and erase by the header leat-schedule.", name)})
	}
	return sum, err
}
