package catalog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/schedule"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// ScheduleSpec declares a schedule. A schedule publishes a new message whenever it is due, exactly once.
type ScheduleSpec struct {
	Name    string
	Cron    string // minute, hour, day of month, month, day of week; with seconds before them if there are six fields
	Zone    string // name of the time zone, such as Europe/Berlin; default UTC
	Channel string // must exist

	// These fields describe the message to publish, as in commands.Message.
	RoutingKey  string
	Payload     []byte
	ContentType string
	Headers     json.RawMessage
	Priority    int
	TTL         time.Duration

	Overlap string  // allow (the default), or skip: publish nothing while the last regular run is unfinished; skip needs a queue
	Paused  *string // as the reason of PauseSchedule; nil leaves a pause as it is
}

// reservedHeaderBytes is the space reserved for the headers that the broker adds to a schedule's messages.
const reservedHeaderBytes = 1 << 10

// DeclareSchedule makes a schedule, or gives an existing one these settings. The messages have the user that declared
// it as their actor.
func (d Declarations) DeclareSchedule(ctx context.Context, actor string, spec ScheduleSpec) (created bool, err error) {
	user, _, _ := strings.Cut(actor, "/")
	by := strings.TrimPrefix(user+"/schedule:"+spec.Name, "/")
	spec.Zone = cmp.Or(spec.Zone, "UTC")
	spec.Overlap = cmp.Or(spec.Overlap, "allow")
	spec.ContentType = cmp.Or(spec.ContentType, "application/json")
	if spec.Payload == nil {
		spec.Payload = []byte{}
	}
	if len(spec.Headers) == 0 {
		spec.Headers = json.RawMessage("{}")
	}
	var f check.Faults
	f.Name("name", spec.Name)
	f.Label("name", by)
	if spec.Overlap != "allow" && spec.Overlap != "skip" {
		f.Invalid(-1, "overlap", "must be allow or skip")
	}
	next, err := d.checkAndFindFirstRun(ctx, &f, spec)
	if err != nil {
		return false, err
	}
	changes := []Change{changeRequest{
		"op": "declare_schedule", "name": spec.Name, "channel": spec.Channel, "cron": spec.Cron, "zone": spec.Zone,
		"routing_key": spec.RoutingKey, "payload": spec.Payload, "content_type": spec.ContentType, "headers": spec.Headers,
		"priority": spec.Priority, "ttl": intervalOrNull(spec.TTL), "actor": by, "next_at": next, "overlap": spec.Overlap,
	}}
	if spec.Paused != nil {
		changes = append(changes, schedulePause{name: spec.Name, reason: *spec.Paused, resumeAt: next})
	}
	r, err := firstResult(d.Change(ctx, actor, changes...))
	return r.Created, err
}

// checkAndFindFirstRun validates a schedule, and returns when it is first due.
func (d Declarations) checkAndFindFirstRun(ctx context.Context, f *check.Faults, spec ScheduleSpec) (next time.Time, err error) {
	timetable := schedule.Check(f, spec.Cron, spec.Zone)
	now, err := d.host.CheckMessage(ctx, d.db, f, spec)
	if n := len(spec.Headers); n > check.MaxHeaders-reservedHeaderBytes && n <= check.MaxHeaders {
		f.Add(domain.HeadersTooLarge, -1, "headers", "are %d bytes, more than %d", n, check.MaxHeaders-reservedHeaderBytes)
	}
	if err = cmp.Or(err, f.Err()); err != nil {
		return next, err
	}
	return firstRunAfter(timetable, now)
}

// schedulePause is the Change that pauses or resumes a schedule.
type schedulePause struct {
	name, reason string
	resumeAt     time.Time // the next run, if the change ends a pause
}

func (p schedulePause) encode(f *check.Faults) changeRequest {
	f.Label("paused", p.reason)
	return changeRequest{"op": "pause_schedule", "name": p.name, "paused": p.reason, "next_at": p.resumeAt}
}

const lockTimetableSQL = `-- commands.lockTimetable
select s.cron, s.zone, clock_timestamp() from leat.schedules s where s.name = $1 for update`

// PauseSchedule stops the regular runs of a schedule. The reason "" resumes it at its next regular time, without
// catching up. It is idempotent. The error is schedule_not_found or invalid_field.
func (d Declarations) PauseSchedule(ctx context.Context, actor, name, reason string) error {
	return Together(ctx, d, func(tx pgx.Tx, d Declarations) error {
		var (
			cron, zone string
			now        time.Time
		)
		err := stmt.QueryRow(ctx, tx, lockTimetableSQL, []any{check.ToStorable(name)}, &cron, &zone, &now)
		if errors.Is(err, pgx.ErrNoRows) {
			return domain.NewError(domain.ScheduleNotFound, "There is no schedule %q.", name)
		} else if err != nil {
			return err
		}
		pause := schedulePause{name: name, reason: reason}
		if reason == "" {
			timetable, err := schedule.Parse(cron, zone)
			if err != nil {
				return err
			}
			if pause.resumeAt, err = firstRunAfter(timetable, now); err != nil {
				return err
			}
		}
		_, err = d.Change(ctx, actor, pause)
		return err
	})
}

// firstRunAfter returns when a schedule is due next.
func firstRunAfter(timetable schedule.Timetable, now time.Time) (next time.Time, err error) {
	var f check.Faults
	if next = timetable.Next(now); next.IsZero() {
		f.Invalid(-1, "cron", "is never due")
	}
	return next, f.Err()
}

// DeleteSchedule deletes a schedule. Its messages stay.
func (d Declarations) DeleteSchedule(ctx context.Context, actor, name string) error {
	_, err := d.Change(ctx, actor, objectChange{op: "delete_schedule", name: name, notFoundCode: domain.ScheduleNotFound})
	return err
}
