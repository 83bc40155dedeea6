package commands

import (
	"context"
	"strings"

	"leat/commands/internal/stmt"
	"leat/commands/rabbitmq"
)

const acceptsVHostSQL = `-- commands.acceptsVHost
select not exists (select from leat.vhosts v where v.name <> '/') or leat_core.vhost_exists($1)`

// AcceptsVHost reports whether clients may use a virtual host. Once one other than / is declared, it has to be declared too, or have
// a queue or an exchange.
func (b Broker) AcceptsVHost(ctx context.Context, name string) (accepted bool, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, acceptsVHostSQL, []any{storable(name)}, &accepted)
	return accepted, err
}

// DefaultExchangeCount counts publishes to the default exchange of a virtual host.
type DefaultExchangeCount struct {
	Published  int64
	Unroutable int64  // those for a missing queue
	Queue      string // the last missing queue
}

// A client can name any virtual host, so those that do not exist share a row. One that has rows is not looked up again.
const countDefaultExchangesSQL = `-- commands.countDefaultExchanges
with expired as (
    delete from leat.default_exchange_minutes m where m.minute < statement_timestamp() - interval '15 minutes'
)
insert into leat.default_exchange_minutes as m (exchange, minute, published, unroutable, vhost, queue)
select case when exists (select from leat.default_exchange_minutes k where k.exchange = u.exchange) or leat_core.vhost_exists(u.vhost)
           then u.exchange else '` + rabbitmq.UnknownDefaultExchange + `' end,
       date_bin('1 minute', statement_timestamp(), 'epoch'),
       sum(u.published),
       sum(u.unroutable),
       (array_agg(u.vhost order by u.unroutable desc, u.vhost))[1],
       (array_agg(u.queue order by u.unroutable desc, u.vhost))[1]
from unnest($1::text[], $2::text[], $3::bigint[], $4::bigint[], $5::text[]) u (exchange, vhost, published, unroutable, queue)
group by 1
order by 1
on conflict (exchange, minute) do update
set published = m.published + excluded.published,
    unroutable = m.unroutable + excluded.unroutable,
    vhost = case when excluded.unroutable > 0 then excluded.vhost else m.vhost end,
    queue = case when excluded.unroutable > 0 then excluded.queue else m.queue end`

// CountDefaultExchanges adds a broker's counts, by virtual host, to those of the current minute.
func (b Broker) CountDefaultExchanges(ctx context.Context, counts map[string]DefaultExchangeCount) error {
	var exchanges, vhosts, queues []string
	var published, unroutable []int64
	for vhost, c := range counts {
		vhost = storable(vhost)
		exchanges = append(exchanges, rabbitmq.Prefix(vhost)+rabbitmq.DefaultExchange)
		vhosts = append(vhosts, vhost)
		published = append(published, c.Published)
		unroutable = append(unroutable, c.Unroutable)
		queues = append(queues, storable(c.Queue))
	}
	return stmt.Run(ctx, b.env.Pool, stmt.NoRow(countDefaultExchangesSQL, exchanges, vhosts, published, unroutable, queues))
}

// storable replaces what PostgreSQL refuses in a text.
func storable(name string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(name, "\uFFFD"), "\x00", "\uFFFD")
}
