package forwarding

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// queueOfKey stands for the queue that a message's routing key names.
const queueOfKey domain.ChannelID = 0

// Waypoint is a channel that a message reaches, with its routing key there. The key is "" if it is not known.
type Waypoint struct {
	Channel domain.ChannelID
	Key     string
}

// onwardRoute moves messages on without a consumer. It is a link, or a queue that forwards them after its TTL.
type onwardRoute struct {
	source, target domain.ChannelID
	onlyKey        string             // the one key that it takes, or ""
	pattern        eventstore.Pattern // otherwise the keys that it takes; zero: all
	newKey         string             // "": it keeps the key
}

func (r *onwardRoute) mayTake(key string) bool {
	switch {
	case key == "":
		return true
	case r.onlyKey != "":
		return key == r.onlyKey
	default:
		return r.pattern.Match(key)
	}
}

// keysByChannel has the routing keys with which a message can arrive in each channel.
type keysByChannel map[domain.ChannelID][]string

// Routes tells a retry loop from an error queue.
type Routes struct {
	bySource map[domain.ChannelID][]onwardRoute
	reached  map[Waypoint]keysByChannel // cached, because many queues may share a dead-letter exchange
}

// routesOfChannelSQL selects the routes that lead on from the channel r.
const routesOfChannelSQL = `(
    select l.target_id as target, l.match, coalesce(l.pattern, '') as pattern, coalesce(l.rewrite_key, '') as new_key
    from leat.links l
    where l.source_id = r.id and l.enabled
    union all
    select coalesce(c.dead_letter_to, 0), 'all', '', coalesce(c.dead_letter_key, '')
    from leat.channels c
    where c.id = r.id and c.deleted_at is null and c.message_ttl > '0' and ` + forwardsExpiredSQL + `
    offset 0)`

const onwardRoutesSQL = `-- queries.onwardRoutes
with recursive reached (id) as (
    select unnest($1::integer[])
    union
    select o.target from reached r cross join lateral ` + routesOfChannelSQL + ` o
)
select r.id, o.target, o.match, o.pattern, o.new_key from reached r cross join lateral ` + routesOfChannelSQL + ` o`

// ReadRoutes returns all routes that a message can take from the given channels.
func ReadRoutes(ctx context.Context, db stmt.Batcher, from []domain.ChannelID) (Routes, error) {
	list, err := stmt.WithGenericPlan(ctx, db, scanOnwardRoute, onwardRoutesSQL, stmt.Int32s(from))
	routes := Routes{bySource: map[domain.ChannelID][]onwardRoute{}, reached: map[Waypoint]keysByChannel{}}
	for _, r := range list {
		routes.bySource[r.source] = append(routes.bySource[r.source], r)
	}
	return routes, err
}

func scanOnwardRoute(row pgx.CollectableRow) (r onwardRoute, err error) {
	var match, pattern string
	if err := row.Scan(&r.source, &r.target, &match, &pattern, &r.newKey); err != nil {
		return r, err
	}
	switch {
	case match == "topic" && strings.ContainsAny(pattern, "*#"):
		r.pattern, _ = eventstore.ParsePattern(pattern) // one that it refuses counts as taking all keys
	case match == "topic", match == "exact": // other links may have the key of an AMQP binding, but routing ignores it
		r.onlyKey = pattern
	}
	return r, nil
}

// MayReach reports whether a message can get from start to a queue by itself.
func (o Routes) MayReach(start Waypoint, queue domain.ChannelID, name string) bool {
	if o.reached[start] == nil {
		o.reached[start] = o.walk(start)
	}
	reached := o.reached[start]
	return reached[queue] != nil || slices.ContainsFunc(reached[queueOfKey], func(key string) bool { return mayName(key, name) })
}

// mayName reports whether a routing key can be the AMQP name of a channel in some virtual host; see leat_core.hold_amqp_queue.
func mayName(key, channel string) bool {
	name, suffix, _ := strings.Cut(channel, ".@queue")
	if unescaped, err := url.PathUnescape(name); err == nil && strings.HasPrefix(suffix, "-escaped") {
		name = unescaped
	}
	return key == "" || strings.HasSuffix("."+name, "."+key)
}

func (o Routes) walk(start Waypoint) keysByChannel {
	channels := keysByChannel{start.Channel: {start.Key}}
	seen := map[Waypoint]bool{start: true}
	for pending := []Waypoint{start}; len(pending) > 0; pending = pending[1:] {
		at := pending[0]
		for _, r := range o.bySource[at.Channel] {
			next := Waypoint{r.target, cmp.Or(r.newKey, r.onlyKey, at.Key)}
			if r.mayTake(at.Key) && !seen[next] {
				seen[next] = true
				channels[next.Channel] = append(channels[next.Channel], next.Key)
				pending = append(pending, next)
			}
		}
	}
	return channels
}
