package queries

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/stmt"
)

// queueOfKey stands for the queue that a message's routing key names.
const queueOfKey eventstore.ChannelID = 0

// waypoint is a channel that a message reaches, with its routing key there. The key is "" if it is not known.
type waypoint struct {
	channel eventstore.ChannelID
	key     string
}

// onwardRoute moves messages on without a consumer. It is a link, or a queue that forwards them after its TTL.
type onwardRoute struct {
	source, target eventstore.ChannelID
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
type keysByChannel map[eventstore.ChannelID][]string

// onwardRoutes tells a retry loop from an error queue.
type onwardRoutes struct {
	bySource map[eventstore.ChannelID][]onwardRoute
	reached  map[waypoint]keysByChannel // cached, because many queues may share a dead-letter exchange
}

const onwardRoutesSQL = `-- queries.onwardRoutes
select l.source_id, l.target_id, l.match, coalesce(l.pattern, ''), coalesce(l.rewrite_key, '')
from leat.links l
where l.enabled
union all
select c.id, coalesce(c.dead_letter_to, 0), 'all', '', coalesce(c.dead_letter_key, '')
from leat.channels c
where c.deleted_at is null and c.dead_letter_expired and c.message_ttl > '0' and ` + hasDeadLetterTargetSQL

func (q *Queries) readOnwardRoutes(ctx context.Context) (onwardRoutes, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, scanOnwardRoute, onwardRoutesSQL)
	routes := onwardRoutes{bySource: map[eventstore.ChannelID][]onwardRoute{}, reached: map[waypoint]keysByChannel{}}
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
	if match == "topic" && strings.ContainsAny(pattern, "*#") {
		r.pattern, _ = eventstore.ParsePattern(pattern) // one that it refuses counts as taking all keys
	} else {
		r.onlyKey = pattern
	}
	return r, nil
}

// mayReach reports whether a message can get from start to a queue by itself.
func (o onwardRoutes) mayReach(start waypoint, queue eventstore.ChannelID, name string) bool {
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

func (o onwardRoutes) walk(start waypoint) keysByChannel {
	channels := keysByChannel{start.channel: {start.key}}
	seen := map[waypoint]bool{start: true}
	for pending := []waypoint{start}; len(pending) > 0; pending = pending[1:] {
		at := pending[0]
		for _, r := range o.bySource[at.channel] {
			next := waypoint{r.target, cmp.Or(r.newKey, r.onlyKey, at.key)}
			if r.mayTake(at.key) && !seen[next] {
				seen[next] = true
				channels[next.channel] = append(channels[next.channel], next.key)
				pending = append(pending, next)
			}
		}
	}
	return channels
}
