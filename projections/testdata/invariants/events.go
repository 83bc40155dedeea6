package invariants

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Event is a row of leat.events. A time that does not apply is zero.
type Event struct {
	Position     int64
	Transaction  string
	At           time.Time
	Kind         string
	Channel      int
	Actor        string
	Key          string
	IDs, Origins []int64
	Due, Expires time.Time
	Bytes        int
	Data         Data
}

// Data has the keys of an event's data that the rules need.
type Data struct {
	Policy
	Reason, By, Cause string
	Admitted, Kept    bool
	RenewTTL, Held    bool
	Returned, Moved   bool
	Cycle             any
	Corrects, From    int64
	Parents           []int64
	Keys              []string
}

// Policy is the data of channel.declared and channel.altered. A nil setting has its default.
type Policy struct {
	Name, Kind, Mode string
	Paused           string
	Circuit          *bool
	Threshold        int    `json:"circuit_threshold"`
	CoolDown         string `json:"circuit_cool_down"`
	MaxDeliveries    *int   `json:"max_deliveries"`
	DeadLetterTo     int    `json:"dead_letter_to"`
	KeyConcurrency   int    `json:"key_concurrency"`
	KeepsExpired     bool   `json:"dead_letter_expired"`
	SkipExpired      bool   `json:"circuit_skip_expired"`
	KeepsForwarded   *bool  `json:"dead_letter_keep"`
	Retention        string `json:"dead_letter_retention"`
	Limit
}

// Limit caps what may wait in a queue.
type Limit struct {
	Messages int `json:"limit_messages"`
	Bytes    int `json:"limit_bytes"`
	Overflow string
}

func (p Policy) circuitsOn() bool { return p.Circuit == nil || *p.Circuit }

func (p Policy) neverProbes() bool { return p.CoolDown == "00:00:00" }

func (p Policy) expiryBlocks() bool { return p.KeepsExpired && !p.SkipExpired }

// retains reports whether a dead letter of this age has to stay. No test outlasts a retention of days.
func (p Policy) retains(age time.Duration) bool {
	hours, rest, _ := strings.Cut(p.Retention, ":")
	minutes, seconds, _ := strings.Cut(rest, ":")
	retention, err := time.ParseDuration(hours + "h" + minutes + "m" + seconds + "s")
	return err != nil || retention == 0 || age < retention
}

func (p Policy) maxDeliveries() int {
	if p.MaxDeliveries == nil {
		return 5
	}
	return *p.MaxDeliveries
}

func (e *Event) byHand() bool { return e.Actor != "leat" }

func (e *Event) String() string {
	const clock = "Jan 2 15:04:05"
	text := fmt.Sprintln(e.Position, e.At.UTC().Format(clock), e.Kind, e.IDs, "by", e.Actor, e.Data.Reason, e.Data.By, e.Data.Cause)
	if !e.Due.IsZero() {
		text += " due " + e.Due.UTC().Format(clock)
	}
	if !e.Expires.IsZero() {
		text += " expires " + e.Expires.UTC().Format(clock)
	}
	if e.Data.Corrects != 0 {
		text += fmt.Sprint(" corrects ", e.Data.Corrects)
	}
	if e.Data.Admitted {
		text += " admitted"
	}
	if p := e.Data.Policy; p.Name != "" {
		text += fmt.Sprintf(" circuits %t, threshold %d, cool-down %s, maxDeliveries %d, deadLetterTo %d, limit %v, paused %q",
			p.circuitsOn(), p.Threshold, p.CoolDown, p.maxDeliveries(), p.DeadLetterTo, p.Limit, p.Paused)
		text += fmt.Sprintf(", deadLetterExpired %t, skipExpired %t", p.KeepsExpired, p.SkipExpired)
	}
	return strings.Join(strings.Fields(text), " ")
}

const eventsSQL = `-- invariants.events
select e.position, e.xmin::text, e.at, e.kind::text, coalesce(e.channel_id, 0), coalesce(e.actor, ''), coalesce(e.routing_key, ''),
    case when e.kind = 'message.published' then array[e.position]
        when e.message_ranges is null then e.message_ids
        else array(select generate_series(lower(r), upper(r) - 1) from unnest(e.message_ranges) r) end,
    e.origin_ids, coalesce(e.due_at, $2), coalesce(e.expires_at, $2), coalesce(octet_length(e.payload), 0),
    coalesce(case when e.kind <> 'message.erased' then e.data end, '{}')
from leat.events e
where e.position > $1 and split_part(e.kind::text, '.', 1) in ('channel', 'message', 'circuit')
order by e.position`

// Read checks the events since its last call. No transaction may be writing messages meanwhile. A test that edits or drops
// a part of the log calls Read before it does so.
func (c *Checker) Read(ctx context.Context, pool *pgxpool.Pool) error {
	rows, err := pool.Query(ctx, eventsSQL, c.position, time.Time{})
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	events, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[Event])
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	c.Check(events)
	return nil
}
