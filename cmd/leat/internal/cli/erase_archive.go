package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"leat/api"
	"leat/api/client"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/erasure"
)

// afterAnyLog is the greatest position that JSON can hold.
const afterAnyLog = 1<<53 - 1

// sentMessages is the maximum number of archived messages per request, to stay within the broker's size limit.
const sentMessages = 100_000

// archiveErasure erases messages from both the log and an archive. The dry run and the real run share one plan.
type archiveErasure struct {
	*call
	dir       string
	eraser    *archive.Eraser
	plan      *archive.ErasurePlan
	delegated bool // the broker writes this archive, so it also performs the erasure there
	closed    bool
}

// planErasure plans an erasure without changing anything. If list is true, the plan also lists the messages caused by
// the selected ones, even if they are not to be erased. The caller must close the result's eraser.
func (c *call) planErasure(request *api.EraseRequest, dir string, list bool) (*archiveErasure, error) {
	eraser, err := archive.NewEraser(c.ctx(), erasingLog{archiveSource{c.broker}}, dir)
	if err != nil {
		return nil, err
	}
	a := &archiveErasure{call: c, dir: dir, eraser: eraser, delegated: c.isBrokerArchive(dir)}
	if !request.DryRun && !a.delegated {
		a.closed, err = eraser.Check(c.ctx())
	}
	if err == nil {
		a.plan, err = eraser.Plan(c.ctx(), selectionOf(request), list)
	}
	if err != nil {
		eraser.Close()
		return nil, err
	}
	return a, nil
}

func (a *archiveErasure) run(request api.EraseRequest) (result api.Erasure, err error) {
	values := erasure.Selection{RoutingKey: request.RoutingKey, Headers: erasure.ParseHeaders(request.Headers)}
	reason := values.Conceal(request.Reason)
	var failure string
	if own := a.brokerArchive(); own != nil {
		failure = own.Failure
	}
	result, err = a.inLog(request, reason, sentMessages)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == eventstore.UnknownField { // an older broker rejects the request's newer fields
		result, err = a.inLog(request, reason, 0)
	}
	if request.DryRun && a.delegated { // drop the broker's warning that archived messages are not counted: here they are
		result.Remains = nil
	}
	if err != nil || request.DryRun {
		return result, err
	}
	result.Remains = cmp.Or(result.Remains, &api.Remains{Places: []api.Remnant{}})
	result.Remains.Places = slices.DeleteFunc(result.Remains.Places, func(r api.Remnant) bool {
		return r.Kind == "archive" && !a.closed && (a.delegated || r.Name == "") // r.Name is set only for the archive that the broker writes continuously
	})
	if a.delegated {
		return result, a.awaitBroker(result.End, failure)
	}
	left, err := a.eraser.Apply(a.ctx(), a.plan, result.End, reason)
	if err != nil {
		return result, err
	}
	result.Remains.Places = append(result.Remains.Places, a.remains(left)...)
	return result, nil
}

// inLog erases from the log, or in a dry run counts, the messages that the request selects and those found when
// planning the archive's erasure. The room argument limits how many of the latter are sent in the request itself.
func (a *archiveErasure) inLog(request api.EraseRequest, reason string, room int) (result api.Erasure, err error) {
	var (
		lost    int64
		surplus []eventstore.MessageID
		unsent  []api.ErasureEffect
	)
	for _, m := range a.plan.Messages {
		erased := !m.Effect || request.WithEffects
		if erased && m.Lost {
			lost++
		}
		switch {
		case !erased && !request.DryRun:
		case !m.Foreign && len(request.Archived) < room:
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
	if result, err = a.eraseInLog(request); lacksChannel(err) && len(a.plan.Messages) > 0 { // a restored database may lack the channel
		result, err = api.Erasure{Finished: true}, nil
		if i := slices.IndexFunc(request.Archived, func(m api.ArchivedMessage) bool { return !m.Effect }); i >= 0 {
			result, err = a.eraseInLog(api.EraseRequest{
				MessageIDs: []eventstore.MessageID{request.Archived[i].MessageID}, Archived: request.Archived,
				Reason: reason, DryRun: request.DryRun, WithEffects: request.WithEffects,
			})
		}
	}
	if err == nil && !request.DryRun {
		var more api.Erasure
		more, err = erasingLog{archiveSource{a.broker}}.eraseAll(a.ctx(), surplus, reason)
		result.Messages, result.Purged = result.Messages+more.Messages, result.Purged+more.Purged
	}
	if result.Archived = max(result.Archived, lost); unsent != nil || a.plan.Truncated && request.DryRun {
		all := cmp.Or(result.Effects, &api.ErasureEffects{Messages: []api.ErasureEffect{}, Complete: true})
		all.Count, all.Complete, result.Effects = all.Count+int64(len(unsent)), all.Complete && !a.plan.Truncated, all
		all.Messages = append(all.Messages, unsent[:min(len(unsent), max(0, 1000-len(all.Messages)))]...)
	}
	return result, err
}

func selectionOf(request *api.EraseRequest) archive.Selection {
	selection := archive.Selection{MessageIDs: request.MessageIDs, Channel: request.Channel, RoutingKey: request.RoutingKey, Headers: request.Headers, WithEffects: request.WithEffects}
	if request.WithoutKey {
		selection.RoutingKey = new("")
	}
	return selection
}

func lacksChannel(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == eventstore.ChannelNotFound
}

// remains lists what the erasure has left in the archive.
func (a *archiveErasure) remains(left archive.Leftovers) (places []api.Remnant) {
	if left.Unsigned {
		places = append(places, api.Remnant{Kind: "seal", Name: "receipts", Detail: "The broker has no signing key, so the archive " +
			"no longer verifies against one. Start it with the key, and repeat the command."})
	}
	if a.closed {
		if again, err := a.findRevived(a.dir); err != nil { // not fatal: this check concerns only earlier erasures, undone by a restore
			places = append(places, api.Remnant{Kind: "backup", Detail: fmt.Sprintf(
				"The log may have messages that the archive records as erased. The check has failed: %v", err)})
		} else if again.intact > 0 {
			places = append(places, api.Remnant{Kind: "backup", Detail: fmt.Sprintf(
				"The log has %d messages that the archive records as erased. Run leat erase with --archive alone.", again.intact)})
		}
	}
	for _, field := range left.Sealed {
		places = append(places, api.Remnant{
			Kind: "seal", Name: field, Detail: fmt.Sprintf("Some %s stay in the archive, because a seal of an earlier release covers them.", field),
		})
	}
	return places
}

// erasingLog is an archive.ErasingLog that asks a broker over HTTP.
type erasingLog struct{ archiveSource }

// Erase asks the broker to erase the given messages and routing keys. It ignores the actor argument, because the broker
// records the authenticated user.
func (l erasingLog) Erase(ctx context.Context, _, reason string, ids []eventstore.MessageID, keys []erasure.Key) error {
	if _, err := l.eraseAll(ctx, ids, reason); err != nil {
		return err
	}
	for _, k := range keys { // erase only the keys: a From beyond the log's end selects no message
		_, err := l.broker.Erase(ctx, api.EraseRequest{Channel: k.Channel, RoutingKey: &k.Name, From: afterAnyLog, Reason: reason}, func(api.Erasure) {})
		if err != nil && !lacksChannel(err) {
			return err
		}
	}
	return nil
}

// eraseAll erases any number of messages.
func (l erasingLog) eraseAll(ctx context.Context, all []eventstore.MessageID, reason string) (sum api.Erasure, err error) {
	for ids := range slices.Chunk(all, commands.MaxMessageIDs) {
		one, err := l.broker.Erase(ctx, api.EraseRequest{MessageIDs: ids, Reason: reason}, func(api.Erasure) {})
		if err != nil {
			return sum, err
		}
		one.Messages, one.Purged = one.Messages+sum.Messages, one.Purged+sum.Purged
		sum = one
	}
	return sum, nil
}

func (l erasingLog) Published(ctx context.Context, positions []eventstore.Position, visit func(*api.Event)) (eventstore.Position, error) {
	return l.eventsNear(ctx, positions, visit, eventstore.MessagePublished)
}

// revived describes messages that an archive records as erased, but that are back in the log because the database was
// restored from an earlier backup.
type revived struct {
	messages  []eventstore.MessageID
	intact    int64 // how many still have their payloads
	schedules []string
}

// findRevived finds messages that an archive records as erased, but that a database restore has brought back into the
// log. Events must also match by timestamp, so an unrelated log's archive yields nothing.
func (c *call) findRevived(dir string) (found revived, err error) {
	erased, err := archive.ReadErased(dir)
	if err != nil {
		return found, err
	}
	positions := slices.Collect(maps.Keys(erased.Schedules))
	for id := range erased.Messages {
		positions = append(positions, eventstore.Position(id))
	}
	slices.Sort(positions)
	_, err = erasingLog{archiveSource{c.broker}}.eventsNear(c.ctx(), positions, func(e *api.Event) { found.compare(e, &erased) }, eventstore.MessagePublished, eventstore.ScheduleDeclared)
	return found, err
}

// eventsNear visits the events of the given kinds at the given positions, which must be ascending. It reads in ranges,
// so it may also visit events in between. It returns the log's first position.
func (l erasingLog) eventsNear(ctx context.Context, positions []eventstore.Position, visit func(*api.Event), kinds ...eventstore.Kind) (eventstore.Position, error) {
	log, err := l.broker.Log(ctx)
	for err == nil && len(positions) > 0 {
		end := positions[0] + 10_000 // the range that one request covers
		kept := positions[0] < log.Begin
		if kept {
			end = min(end, log.Begin)
		}
		n, _ := slices.BinarySearch(positions, end)
		for e, err := range l.broker.StreamEvents(ctx, client.EventsFilter{From: positions[0], To: positions[n-1], Kept: kept, Kinds: kinds}) {
			if err != nil {
				return 0, err
			}
			visit(&e)
		}
		positions = positions[n:]
	}
	return log.Begin, err
}

// marked reports whether headers are those that an erasure leaves.
func marked(headers json.RawMessage) bool {
	var names map[string]json.RawMessage
	return json.Unmarshal(headers, &names) == nil && len(names) == 1 && names["leat-erased"] != nil
}

func (r *revived) compare(e *api.Event, erased *archive.Erased) {
	var data struct {
		Schedule string          `json:"schedule"`
		Headers  json.RawMessage `json:"headers"`
	}
	if id := eventstore.MessageID(e.Position); e.At.Equal(erased.Messages[id]) {
		if !marked(e.Headers) {
			r.intact++
			r.messages = append(r.messages, id)
		} else if e.RoutingKey != nil && *e.RoutingKey != "" {
			r.messages = append(r.messages, id)
		}
	} else if e.At.Equal(erased.Schedules[e.Position]) && json.Unmarshal(e.Data, &data) == nil && !marked(data.Headers) {
		r.schedules = append(r.schedules, data.Schedule)
	}
}

// eraseRevived repeats in the log the erasures that an archive records.
func (c *call) eraseRevived(found revived, reason string) (api.Erasure, error) {
	if reason == "" {
		reason = "the archive records the erasure"
	}
	sum, err := erasingLog{archiveSource{c.broker}}.eraseAll(c.ctx(), found.messages, reason)
	if sum.Finished = err == nil; sum.Remains == nil {
		sum.Remains = &api.Remains{Places: []api.Remnant{}}
	}
	sum.Remains.Places = slices.DeleteFunc(sum.Remains.Places, func(r api.Remnant) bool { return r.Kind == "archive" })
	for _, name := range slices.Compact(slices.Sorted(slices.Values(found.schedules))) {
		sum.Remains.Places = append(sum.Remains.Places, api.Remnant{Kind: "schedule", Name: name, Detail: fmt.Sprintf(
			"The archive records a message of schedule %q as erased. Delete the schedule, and erase by the header leat-schedule.", name)})
	}
	return sum, err
}

// afterFailedArchive handles an archive that no longer matches the log. The database may have been restored from a
// backup, so it reapplies to the log the erasures that the archive records.
func (c *call) afterFailedArchive(dir string, failure error) error {
	found, err := c.findRevived(dir)
	if err != nil || found.intact == 0 { // the original error is more informative
		return failure
	}
	if _, err := c.eraseRevived(found, ""); err != nil {
		return fmt.Errorf("%w. The log has %d messages that the archive records as erased: run leat erase --archive %s", failure, found.intact, dir)
	}
	return fmt.Errorf("%w. The log had %d messages that the archive records as erased, and they were erased again", failure, found.intact)
}
